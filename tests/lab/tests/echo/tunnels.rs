//! Tests of hosts whose probes come through a device without Ethernet headers. The kernel answers there too, so a killed
//! agent does not look like a dead host.

use std::fs::File;
use std::io::{Read as _, Write as _};
use std::net::IpAddr;
use std::os::fd::AsRawFd as _;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use detector::datapath::{EchoMode, cleanup};
use detector::kube::machine;
use detector_core::move_after::Floor;
use detector_lab::echo::{EchoHost, PORT};
use detector_lab::mounts::BPFFS;
use detector_lab::netns::{Namespace, add_address};
use detector_lab::skip::skipped;
use detector_lab::wait::until;
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::net::netlink::GENERIC;

use crate::interfaces::ip;
use crate::net::{Net, OBSERVER, WatchedHost, best_mode, check_single_echo, in_a_net, subject, v4, v6};
use crate::netlink::{NESTED, Netlink, attributes};

const LIMIT: Duration = Duration::from_secs(30);
pub(crate) const DEVICE: &str = "tunnel0";

/// The private and the public key of subject and observer, from RFC 7748, 6.1.
const KEYS: [[&str; 2]; 2] = [
    [
        "77076d0a7318a57d3c16c17251b26645df4c2f87ebc0992ab177fba51db92c2a",
        "8520f0098930a754748b7ddcb43ef75a0dbf3a0d26381af4eba4a98eaa9b4e6a",
    ],
    [
        "5dab087e624a8a4b79e17f8b83800ee66f3bb1292618b6fd1c2f8b27ff88e0eb",
        "de9edb7d7b7dc1b4d35b61c2ece435373f8343c85b78674dadfc7e146f882b4f",
    ],
];
const WIREGUARD_PORT: u16 = 51_820;

/// Creates a tun device. It ends with the returned file.
pub(crate) fn open_tun(host: &Namespace) -> Result<File> {
    let file = host.enter(|| File::options().read(true).write(true).open("/dev/net/tun"))??;
    let mut request = format!("{DEVICE:\0<16}").into_bytes();
    request.extend(i16::try_from(libc::IFF_TUN | libc::IFF_NO_PI)?.to_ne_bytes());
    request.resize(size_of::<libc::ifreq>(), 0);
    // SAFETY: the descriptor is open, and the kernel reads and writes one `ifreq`, for which the buffer has room.
    let result = unsafe { libc::ioctl(file.as_raw_fd(), libc::TUNSETIFF, request.as_mut_ptr()) };
    ensure!(result == 0, "TUNSETIFF: {}", std::io::Error::last_os_error());
    Ok(file)
}

/// Copies packets from one tun device to the other until `stop` is set.
fn relay(mut from: &File, mut to: &File, stop: &AtomicBool) -> Result<()> {
    let pause = Timespec::try_from(Duration::from_millis(20))?;
    let mut packet = [0; 2_048];
    while !stop.load(Ordering::Relaxed) {
        if poll(&mut [PollFd::new(&from, PollFlags::IN)], Some(&pause))? > 0 {
            let length = from.read(&mut packet)?;
            // A device that is down takes no packets.
            let _lost = to.write(packet.get(..length).unwrap_or_default());
        }
    }
    Ok(())
}

/// Runs a test with two tun devices that lead to each other.
fn with_tun(body: fn(&Net) -> Result<()>) -> Result<()> {
    in_a_net(|net| {
        let (one, other) = (open_tun(&net.subject)?, open_tun(&net.observer)?);
        let stop = AtomicBool::new(false);
        std::thread::scope(|scope| {
            scope.spawn(|| relay(&one, &other, &stop));
            scope.spawn(|| relay(&other, &one, &stop));
            let result = set_up(net).and_then(|()| body(net));
            stop.store(true, Ordering::Relaxed);
            result
        })
    })
}

/// Gives a WireGuard device its key, and one peer for all addresses. The address of the peer's host ends in `last`.
fn configure_wireguard(host: &Namespace, private: &str, public: &str, last: u8) -> Result<()> {
    let key = |hex: &str| -> Result<Vec<u8>> {
        let pairs = hex.as_bytes().chunks(2);
        pairs
            .map(|pair| Ok(u8::from_str_radix(str::from_utf8(pair)?, 16)?))
            .collect()
    };
    let netlink = Netlink::open(host, GENERIC)?;
    // CTRL_CMD_GETFAMILY. The answer has the name, and then the number of the family.
    let name = attributes(&[(2, b"wireguard\0")]);
    let answer = netlink.request(0x10, &[&[3, 1, 0, 0], name.as_slice()].concat())?;
    let family = answer.get(4 + name.len() + 4..).and_then(<[u8]>::first_chunk);
    let family = u16::from_ne_bytes(*family.context("no number of the family")?);

    let everything = |family: u16, any: &[u8]| attributes(&[(1, &family.to_ne_bytes()), (2, any), (3, &[0])]);
    let allowed = attributes(&[
        (NESTED, &everything(2, &[0; 4])),
        (NESTED, &everything(10, &[0; 16])),
    ]);
    let endpoint = [
        &2_u16.to_ne_bytes()[..],
        &WIREGUARD_PORT.to_be_bytes(),
        &[10, 77, 0, last],
        &[0; 8],
    ]
    .concat();
    let peer = attributes(&[(1, &key(public)?), (4, &endpoint), (9 | NESTED, &allowed)]);
    let device = attributes(&[
        (2, format!("{DEVICE}\0").as_bytes()),
        (3, &key(private)?),
        (6, &WIREGUARD_PORT.to_ne_bytes()),
        (8 | NESTED, &attributes(&[(NESTED, &peer)])),
    ]);
    // WG_CMD_SET_DEVICE
    netlink.request(family, &[&[1, 1, 0, 0], device.as_slice()].concat())?;
    Ok(())
}

/// Runs a test with two WireGuard devices that lead to each other.
fn with_wireguard(body: fn(&Net) -> Result<()>) -> Result<()> {
    in_a_net(|net| {
        let [of_subject, of_observer] = KEYS;
        for (host, [private, _], [_, public], last) in [
            (&net.subject, of_subject, of_observer, 3),
            (&net.observer, of_observer, of_subject, 2),
        ] {
            if let Err(why) = ip(host, &format!("link add {DEVICE} type wireguard")) {
                return skipped("wireguard", &format!("{why:#}"));
            }
            configure_wireguard(host, private, public, last)?;
        }
        set_up(net)?;
        body(net)
    })
}

/// The addresses in the tunnel, of both families.
fn inside(last: u8) -> [IpAddr; 2] {
    [
        [10, 88, 0, last].into(),
        [0xfd88, 0, 0, 0, 0, 0, 0, u16::from(last)].into(),
    ]
}

fn set_up(net: &Net) -> Result<()> {
    for (host, last) in [(&net.subject, 2), (&net.observer, 3)] {
        ip(host, &format!("link set {DEVICE} up"))?;
        for (address, length) in inside(last).into_iter().zip([24, 64]) {
            add_address(host, DEVICE, &format!("{address}/{length}"))?;
        }
        for interface in ["all", DEVICE] {
            host.sysctl(&format!("net.ipv4.conf.{interface}.rp_filter"), "0")?;
        }
    }
    Ok(())
}

/// The route to the member leads through the tunnel, as with Calico.
fn check_routed(net: &Net) -> Result<()> {
    for (choice, mode) in [
        ("tc", best_mode()),
        ("clsact", EchoMode::Clsact),
        ("xdp", best_mode()),
    ] {
        let host = EchoHost {
            members: inside(3).map(|address| (OBSERVER, address)).into(),
            ..subject(choice)
        };
        let (agent, line) = net.start(&host)?;
        let mode = mode.as_str();
        ensure!(line.starts_with(&format!("{mode}: {DEVICE} by {mode}")), "{line}");
        drop(agent);
        for (from, to) in inside(3).into_iter().zip(inside(2)) {
            check_single_echo(&mut net.prober(from, to)?).with_context(|| format!("{to}: {line}"))?;
        }
    }
    Ok(())
}

/// The routes name `eth0`, but the probes take the tunnel, as with Cilium.
fn check_redirected(net: &Net) -> Result<()> {
    for (family, to) in [("-4", v4(2)), ("-6", v6(2))] {
        ip(
            &net.observer,
            &format!("{family} route add {to} dev {DEVICE} table 7"),
        )?;
        ip(&net.observer, &format!("{family} rule add dport {PORT} table 7"))?;
    }
    for choice in ["tc", "clsact"] {
        let mut agent = WatchedHost::start(net, &subject(choice))?;
        let has_hook = |line: &str| !line.starts_with("user") && line.contains(&format!("{DEVICE} by "));
        ensure!(
            !has_hook(agent.last()),
            "no probe has come through the tunnel yet"
        );
        let mut prober = net.prober(v4(3), v4(2))?;
        prober.warm_up()?;
        until("the tunnel has a hook", LIMIT, || {
            prober.get_echo()?;
            Ok(has_hook(agent.last()))
        })?;
        drop((agent, prober));
        for (from, to) in [(v4(3), v4(2)), (v6(3), v6(2))] {
            check_single_echo(&mut net.prober(from, to)?).with_context(|| format!("{to}: {choice}"))?;
        }
        let (next, line) = net.start(&subject(choice))?;
        ensure!(has_hook(&line), "the next agent must take the hook over: {line}");
        drop(next);
        let removed = net.subject.enter(|| cleanup(Path::new(BPFFS)))??;
        ensure!(removed.links + removed.filters == 2, "{removed}");
        let mut prober = net.prober(v4(3), v4(2))?;
        until("nothing answers", LIMIT, || Ok(prober.try_get_echo()?.is_none()))?;
    }
    Ok(())
}

#[test]
fn kernel_answers_on_a_tun_device() -> Result<()> {
    with_tun(check_routed)
}

#[test]
fn kernel_answers_on_a_tun_device_without_a_route() -> Result<()> {
    with_tun(check_redirected)
}

#[test]
fn node_whose_address_is_on_a_tun_device_has_a_floor() -> Result<()> {
    with_tun(|net| {
        let floor = |address: IpAddr| net.subject.enter(|| machine::floor(&[address]));
        // The machine that runs this test may have one of its own.
        let own = machine::floor(&[]);
        for address in inside(2) {
            assert_eq!(floor(address)?, own.max(Some(Floor::Tun)));
        }
        assert_eq!(floor([10, 77, 0, 2].into())?, own);
        Ok(())
    })
}

#[test]
fn kernel_answers_on_wireguard() -> Result<()> {
    with_wireguard(check_routed)
}

#[test]
fn kernel_answers_on_wireguard_without_a_route() -> Result<()> {
    with_wireguard(check_redirected)
}
