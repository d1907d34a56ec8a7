//! The archive: an OCI image layout as a tar file. It also has the index of `docker save`, for older versions of
//! Docker.

use std::fs::File;
use std::io::Write;
use std::path::Path;

use anyhow::{Context, Result};
use serde_json::{Map, Value, json};
use sha2::{Digest, Sha256};
use tar::{Builder, EntryType};

use crate::layer::{Layer, header};

/// Search path in all images.
const PATH: &str = "PATH=/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";

/// Name, command and origin of an image. A container engine reads them from the archive.
#[derive(Debug)]
pub struct Image<'a> {
    /// Full name with registry and tag: `docker.io/library/detector:dev`.
    pub name: &'a str,
    /// Program and arguments of its containers.
    pub command: &'a [&'a str],
    /// `amd64` or `arm64`.
    pub architecture: &'a str,
    /// The commit of the sources.
    pub commit: Option<&'a Commit>,
}

/// A commit of the sources.
#[derive(Debug)]
pub struct Commit {
    /// Its id.
    pub id: String,
    /// Its time, as in RFC 3339. It is also the time of the image, so that the same commit gives the same bytes.
    pub time: String,
}

/// A part of an image. Others name it by its digest.
struct Blob {
    bytes: Vec<u8>,
    digest: String,
}

impl Blob {
    fn new(bytes: Vec<u8>) -> Self {
        let hash = Sha256::digest(&bytes);
        let digest = hash.iter().map(|byte| format!("{byte:02x}")).collect();
        Self { bytes, digest }
    }

    fn json(value: &Value) -> Self {
        Self::new(value.to_string().into_bytes())
    }

    fn path(&self) -> String {
        format!("blobs/sha256/{}", self.digest)
    }

    fn descriptor(&self, kind: &str) -> Value {
        json!({
            "mediaType": format!("application/vnd.oci.image.{kind}"),
            "digest": format!("sha256:{}", self.digest),
            "size": self.bytes.len(),
        })
    }
}

/// The parts of an image for one architecture.
struct Parts {
    manifest: Blob,
    config: Blob,
    layer: Blob,
}

/// Writes an archive with one image for several architectures. All of them have the same name.
pub fn write(images: Vec<(&Image<'_>, Layer)>, path: &Path) -> Result<()> {
    let name = images.first().context("an archive needs an image")?.0.name;
    let mut entries = Vec::new();
    let mut all = Vec::new();
    for (image, layer) in images {
        let parts = image.parts(layer)?;
        let platform = json!({"architecture": image.architecture, "os": "linux"});
        entries.push(with(
            parts.manifest.descriptor("manifest.v1+json"),
            "platform",
            platform,
        ));
        all.push(parts);
    }
    // With several architectures, the archive names an index, and the index names the images.
    let index = (all.len() > 1).then(|| Blob::json(&index(&entries)));
    if let Some(index) = &index {
        entries = vec![index.descriptor("index.v1+json")];
    }
    let tag = name.rsplit_once(':').map_or("latest", |(_, tag)| tag);
    let names = json!({"io.containerd.image.name": name, "org.opencontainers.image.ref.name": tag});
    let entries: Vec<Value> = entries
        .into_iter()
        .map(|entry| with(entry, "annotations", names.clone()))
        .collect();

    let file = File::create(path).with_context(|| format!("cannot write {}", path.display()))?;
    let mut archive = Builder::new(file);
    let mut add = |name: &str, bytes: &[u8]| {
        let mut header = header(EntryType::Regular, 0o644, bytes.len() as u64);
        archive.append_data(&mut header, name, bytes)
    };
    add("oci-layout", br#"{"imageLayoutVersion":"1.0.0"}"#)?;
    add("index.json", self::index(&entries).to_string().as_bytes())?;
    // The index of `docker save` has no architectures.
    if let [parts] = &*all {
        let docker =
            json!([{"Config": parts.config.path(), "RepoTags": [name], "Layers": [parts.layer.path()]}]);
        add("manifest.json", docker.to_string().as_bytes())?;
    }
    let parts = all
        .iter()
        .flat_map(|parts| [&parts.manifest, &parts.config, &parts.layer]);
    for blob in index.iter().chain(parts) {
        add(&blob.path(), &blob.bytes)?;
    }
    archive.into_inner()?.flush()?;
    Ok(())
}

fn index(entries: &[Value]) -> Value {
    json!({
        "schemaVersion": 2,
        "mediaType": "application/vnd.oci.image.index.v1+json",
        "manifests": entries,
    })
}

fn with(mut descriptor: Value, field: &str, value: Value) -> Value {
    if let Some(descriptor) = descriptor.as_object_mut() {
        descriptor.insert(field.to_owned(), value);
    }
    descriptor
}

impl Image<'_> {
    /// Writes an archive with this image alone.
    pub fn write(&self, layer: Layer, path: &Path) -> Result<()> {
        write(vec![(self, layer)], path)
    }

    fn parts(&self, layer: Layer) -> Result<Parts> {
        let layer = Blob::new(layer.into_bytes()?);
        let config = Blob::json(&self.config(&layer));
        let manifest = Blob::json(&json!({
            "schemaVersion": 2,
            "mediaType": "application/vnd.oci.image.manifest.v1+json",
            "config": config.descriptor("config.v1+json"),
            "layers": [layer.descriptor("layer.v1.tar")],
        }));
        Ok(Parts {
            manifest,
            config,
            layer,
        })
    }

    fn config(&self, layer: &Blob) -> Value {
        let mut config = Map::new();
        let mut insert = |name: &str, value: Value| config.insert(name.to_owned(), value);
        insert("architecture", json!(self.architecture));
        insert("os", json!("linux"));
        insert(
            "rootfs",
            json!({"type": "layers", "diff_ids": [format!("sha256:{}", layer.digest)]}),
        );
        let mut labels = Map::new();
        if let Some(commit) = &self.commit {
            insert("created", json!(commit.time));
            labels.insert("org.opencontainers.image.revision".to_owned(), json!(commit.id));
        }
        insert(
            "config",
            json!({"Entrypoint": self.command, "Env": [PATH], "Labels": labels}),
        );
        Value::Object(config)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;
    use std::fs::File;
    use std::io::Read;
    use std::path::Path;

    use anyhow::{Context, Result};
    use serde_json::Value;
    use sha2::{Digest, Sha256};

    use super::{Commit, Image};
    use crate::layer::Layer;

    fn write(architectures: &[&str], path: &Path) -> Result<()> {
        let commit = Commit {
            id: "abc".to_owned(),
            time: "2026-12-21T00:00:00Z".to_owned(),
        };
        let images = architectures.iter().map(|&architecture| Image {
            name: "lab.local/test:1",
            command: &["/bin/a"],
            architecture,
            commit: Some(&commit),
        });
        let images: Vec<_> = images.collect();
        let with_layer = |image| -> Result<_> {
            let mut layer = Layer::default();
            layer.file("bin/a", b"text", 0o755)?;
            Ok((image, layer))
        };
        super::write(images.iter().map(with_layer).collect::<Result<_>>()?, path)
    }

    /// The files of an archive. Each blob has the digest that is its name.
    struct Archive(BTreeMap<String, Vec<u8>>);

    impl Archive {
        fn read(path: &Path) -> Result<Self> {
            let mut files = BTreeMap::new();
            for entry in tar::Archive::new(File::open(path)?).entries()? {
                let mut entry = entry?;
                let (name, mut bytes) = (entry.path()?.display().to_string(), Vec::new());
                entry.read_to_end(&mut bytes)?;
                if let Some(digest) = name.strip_prefix("blobs/sha256/") {
                    let hash = Sha256::digest(&bytes);
                    let hash: String = hash.iter().map(|byte| format!("{byte:02x}")).collect();
                    assert_eq!(hash, digest);
                }
                files.insert(name, bytes);
            }
            Ok(Self(files))
        }

        fn index(&self) -> Result<Value> {
            Ok(serde_json::from_slice(
                self.0.get("index.json").context("no index")?,
            )?)
        }

        fn blob(&self, descriptor: &Value) -> Result<&[u8]> {
            let digest = descriptor.pointer("/digest").and_then(Value::as_str);
            let digest = digest.context("no digest")?.replace("sha256:", "blobs/sha256/");
            let bytes = self.0.get(&digest).with_context(|| format!("no {digest}"))?;
            assert_eq!(descriptor.pointer("/size"), Some(&Value::from(bytes.len())));
            Ok(bytes)
        }

        /// The architecture in the configuration of the image with this manifest. All its parts exist.
        fn architecture(&self, manifest: &Value) -> Result<Value> {
            let manifest: Value = serde_json::from_slice(self.blob(manifest)?)?;
            let config = self.blob(manifest.pointer("/config").context("no config")?)?;
            let config: Value = serde_json::from_slice(config)?;
            let layer = manifest.pointer("/layers/0").context("no layer")?;
            assert_eq!(config.pointer("/rootfs/diff_ids/0"), layer.pointer("/digest"));
            assert!(!self.blob(layer)?.is_empty());
            Ok(config.pointer("/architecture").cloned().unwrap_or_default())
        }
    }

    #[test]
    fn each_part_has_the_digest_that_names_it() -> Result<()> {
        let folder = tempfile::tempdir()?;
        let path = folder.path().join("image.tar");
        write(&["arm64"], &path)?;
        let archive = Archive::read(&path)?;
        let index = archive.index()?;
        let entry = index.pointer("/manifests/0").context("no manifest")?;
        assert_eq!(
            entry.pointer("/annotations/io.containerd.image.name"),
            Some(&Value::from("lab.local/test:1"))
        );
        assert_eq!(archive.architecture(entry)?, "arm64");
        assert!(archive.0.contains_key("manifest.json"));
        Ok(())
    }

    #[test]
    fn image_for_two_architectures_has_one_name() -> Result<()> {
        let folder = tempfile::tempdir()?;
        let path = folder.path().join("image.tar");
        write(&["amd64", "arm64"], &path)?;
        let archive = Archive::read(&path)?;
        let outer = archive.index()?;
        assert_eq!(outer.pointer("/manifests/1"), None);
        let inner = archive.blob(outer.pointer("/manifests/0").context("no index")?)?;
        let inner: Value = serde_json::from_slice(inner)?;
        for (number, architecture) in ["amd64", "arm64"].iter().enumerate() {
            let entry = inner
                .pointer(&format!("/manifests/{number}"))
                .context("no manifest")?;
            assert_eq!(
                entry.pointer("/platform/architecture"),
                Some(&Value::from(*architecture))
            );
            assert_eq!(archive.architecture(entry)?, *architecture);
        }
        Ok(())
    }

    #[test]
    fn same_files_give_same_bytes() -> Result<()> {
        let folder = tempfile::tempdir()?;
        let (one, other) = (folder.path().join("1"), folder.path().join("2"));
        write(&["arm64"], &one)?;
        write(&["arm64"], &other)?;
        assert_eq!(std::fs::read(one)?, std::fs::read(other)?);
        Ok(())
    }
}
