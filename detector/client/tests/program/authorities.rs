//! Which certificates of a server the client trusts.

use base64::prelude::{BASE64_STANDARD, Engine as _};
use rcgen::{
    BasicConstraints, CertificateParams, CertifiedKey, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair,
    date_time_ymd,
};
use serde_json::json;

use crate::servers::{HOST, Server, not_found};
use crate::{Laptop, run};

type Pair = CertifiedKey<KeyPair>;

/// A certificate with `CA:TRUE`, as `openssl req -x509` makes it.
pub(crate) fn self_signed(change: fn(&mut CertificateParams)) -> Pair {
    let mut params = CertificateParams::new([HOST.to_owned()]).unwrap();
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    change(&mut params);
    let signing_key = KeyPair::generate().unwrap();
    let cert = params.self_signed(&signing_key).unwrap();
    CertifiedKey { cert, signing_key }
}

/// A certificate from an authority that no kubeconfig has.
fn issued() -> Pair {
    let mut authority = CertificateParams::default();
    authority
        .distinguished_name
        .push(rcgen::DnType::CommonName, "authority");
    let issuer = Issuer::new(authority, KeyPair::generate().unwrap());
    let signing_key = KeyPair::generate().unwrap();
    let cert = CertificateParams::new([HOST.to_owned()])
        .unwrap()
        .signed_by(&signing_key, &issuer)
        .unwrap();
    CertifiedKey { cert, signing_key }
}

/// Asks a server that has this certificate. After an error, the server must have seen no request.
fn connect(server: &Pair, bundle: &str) -> Result<String, String> {
    let api = Server::with_certificate(server, |_| not_found());
    let cluster = json!({"certificate-authority-data": BASE64_STANDARD.encode(bundle)});
    let result = run(&mut Laptop::new(&api, cluster, &json!({"token": "t"})).status());
    assert_eq!(api.take().is_empty(), result.is_err(), "{result:?}");
    result
}

#[test]
fn damaged_blocks_of_a_bundle_are_skipped() {
    let pair = self_signed(|params| params.is_ca = IsCa::NoCa);
    for content in ["AAAA", "!!"] {
        let junk = format!("-----BEGIN CERTIFICATE-----\n{content}\n-----END CERTIFICATE-----\n");
        connect(&pair, &format!("{junk}{}{junk}", pair.cert.pem())).unwrap();
        let error = connect(&pair, &junk).unwrap_err();
        assert!(
            error.contains("certificate-authority has no certificate"),
            "{error}"
        );
    }
}

#[test]
fn server_may_show_a_certificate_of_the_bundle() {
    for pair in [
        self_signed(|_| ()),
        self_signed(|params| {
            params.extended_key_usages = vec![
                ExtendedKeyUsagePurpose::ClientAuth,
                ExtendedKeyUsagePurpose::ServerAuth,
            ];
        }),
        issued(),
    ] {
        connect(&pair, &pair.cert.pem()).unwrap();
    }
}

#[test]
fn certificate_of_the_bundle_must_be_valid_for_this_server() {
    let stolen = CertifiedKey {
        signing_key: KeyPair::generate().unwrap(),
        ..self_signed(|_| ())
    };
    for (pair, cause) in [
        (
            self_signed(|params| params.not_after = date_time_ymd(2020, 1, 1)),
            "expired",
        ),
        (
            self_signed(|params| params.not_before = date_time_ymd(2999, 1, 1)),
            "not valid yet",
        ),
        (
            self_signed(|params| params.subject_alt_names.clear()),
            "not valid for name",
        ),
        (
            self_signed(|params| params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth]),
            "InvalidPurpose",
        ),
        (stolen, "BadSignature"),
    ] {
        let error = connect(&pair, &pair.cert.pem()).unwrap_err();
        assert!(error.contains(cause), "{cause}: {error}");
    }
}

#[test]
fn certificate_outside_the_bundle_is_refused() {
    for make in [|| self_signed(|_| ()), issued] {
        let error = connect(&make(), &make().cert.pem()).unwrap_err();
        assert!(error.contains("invalid peer certificate"), "{error}");
    }
}
