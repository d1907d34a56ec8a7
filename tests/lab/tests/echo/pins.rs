//! Tests of what stays in the kernel when an agent ends: program, link, maps and filters. They cover killed
//! agents, other builds and `detector cleanup`.

use std::collections::BTreeSet;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use aya::maps::{Array, MapData, MapType, Stack};
use aya::programs::links::{FdLink, PinnedLink};
use aya::programs::{SchedClassifier, TcAttachType};
use detector::datapath::{Config, EchoChoice, EchoMode, cleanup, pin_host_key, pinned_host_key, pinned_keys};
use detector_common::packet::{Packet, SIZE, kind};
use detector_core::keys::HostKey;
use detector_core::keys::record::KeyRecord;
use detector_lab::echo::{EchoHost, HostDatapath, PORT, pair_key};
use detector_lab::mounts::{BPFFS, in_own_mounts};
use detector_lab::netns::Namespace;
use detector_lab::skip::skipped;
use zerocopy::{FromBytes as _, IntoBytes as _};

use crate::net::{Net, OBSERVER, SUBJECT, best_mode, check_best_mode, in_a_net, no_tcx, subject, v4};

/// Path of the pinned host key below the BPF file system.
const HOST_KEY: &str = "node-failure-detector/host-key";

/// All our objects that the kernel holds for the subject, with their IDs.
pub(crate) fn kernel_objects(net: &Net) -> Result<Vec<String>> {
    let mut objects = Vec::new();
    let ours = Path::new(BPFFS).join("node-failure-detector");
    if ours.exists() {
        pins_below(&ours, &mut objects)?;
    }
    if no_tcx().is_none() {
        let query = || SchedClassifier::query_tcx("eth0", TcAttachType::Ingress);
        let (_, programs) = net.subject.enter(query)??;
        objects.extend(
            programs
                .iter()
                .map(|program| format!("at tcx: program {}", program.id())),
        );
    }
    let filters = net
        .subject
        .exec(&["tc", "filter", "show", "dev", "eth0", "ingress"])?;
    objects.extend(filters.lines().map(|line| format!("filter: {}", line.trim())));
    Ok(objects)
}

fn pins_below(directory: &Path, objects: &mut Vec<String>) -> Result<()> {
    let mut entries: Vec<_> = std::fs::read_dir(directory)?.collect::<Result<_, _>>()?;
    entries.sort_by_key(std::fs::DirEntry::path);
    for entry in entries {
        let path = entry.path();
        let shown = path.display();
        let name = entry.file_name().into_string().unwrap_or_default();
        if path.is_dir() {
            pins_below(&path, objects)?;
        } else if name.starts_with("echo-") {
            objects.push(format!(
                "{shown}: program {}",
                SchedClassifier::from_pin(&path)?.info()?.id()
            ));
        } else if name.starts_with("link-") {
            let info = FdLink::from(PinnedLink::from_pin(&path)?).info()?;
            objects.push(format!(
                "{shown}: link {} with program {}",
                info.id(),
                info.program_id()
            ));
        } else {
            objects.push(format!("{shown}: map {}", MapData::from_pin(&path)?.info()?.id()));
        }
    }
    Ok(())
}

/// The lines of [`kernel_objects`] that describe a hook.
fn hooks(objects: &[String]) -> Vec<&String> {
    objects
        .iter()
        .filter(|line| line.starts_with("at tcx") || line.contains(" handle 0x"))
        .collect()
}

/// Sends a probe every 5 ms until `stop` is set. Returns the number of probes, and the sequence numbers
/// without an echo. The last probe has 2 s for its echo.
pub(crate) fn probe_continuously(net: &Net, stop: &AtomicBool) -> Result<(usize, Vec<u64>)> {
    let mut prober = net.prober(v4(3), v4(2))?;
    prober
        .socket()
        .set_read_timeout(Some(Duration::from_micros(500)))?;
    let mut open = BTreeSet::new();
    let mut sent = 0;
    let mut next = Instant::now();
    let mut end = None;
    let mut bytes = [0; SIZE];
    loop {
        let now = Instant::now();
        if end.is_none() && now >= next {
            let packet = prober.next_probe();
            prober.send(packet.as_bytes())?;
            open.insert(packet.sequence.get());
            sent += 1;
            // After a pause, this thread does not send the missed probes. The kernel program answers at most
            // 200 at once.
            next = now + Duration::from_millis(5);
        }
        if end.is_none() && stop.load(Ordering::Relaxed) {
            end = Some(now + Duration::from_secs(2));
        }
        if end.is_some_and(|end| open.is_empty() || now > end) {
            return Ok((sent, open.into_iter().collect()));
        }
        if prober.socket().recv_from(&mut bytes).is_ok()
            && let Ok(echo) = Packet::read_from_bytes(&bytes)
            && echo.kind() == kind::ECHO
        {
            open.remove(&echo.sequence.get());
        }
    }
}

#[test]
fn probes_get_echoes_while_the_agent_is_killed_20_times() -> Result<()> {
    for choice in ["tc", "clsact"] {
        in_a_net(|net| {
            let mut host = subject(choice);
            let (first, _) = net.start(&host)?;
            net.prober(v4(3), v4(2))?.warm_up()?;
            let before = kernel_objects(net)?;
            ensure!(hooks(&before).len() == 1, "{before:#?}");
            let stop = AtomicBool::new(false);
            std::thread::scope(|scope| {
                let asking = scope.spawn(|| probe_continuously(net, &stop));
                let killed = kill_and_start(net, &mut host, first);
                stop.store(true, Ordering::Relaxed);
                let sent = asking
                    .join()
                    .map_err(|_| anyhow::anyhow!("the prober panicked"))?;
                let last = killed?;
                let (sent, missed) = sent?;
                ensure!(sent > 100, "only {sent} probes");
                ensure!(
                    missed.is_empty(),
                    "{} of {sent} probes got no echo: {missed:x?}",
                    missed.len()
                );
                ensure!(
                    kernel_objects(net)? == before,
                    "before {before:#?}\nafter {:#?}",
                    kernel_objects(net)?
                );
                drop(last);
                Ok(())
            })
        })
        .with_context(|| format!("echo by {choice}"))?;
    }
    Ok(())
}

/// Kills the agent 20 times with SIGKILL, and starts the next incarnation each time. Every second agent is
/// killed while it still starts, each time at another moment.
fn kill_and_start(
    net: &Net,
    host: &mut EchoHost,
    first: detector_lab::process::Running,
) -> Result<detector_lab::process::Running> {
    let mut running = first;
    for round in 0..20 {
        // The drop kills the agent.
        drop(running);
        host.incarnation += 1;
        running = if round % 2 == 0 {
            let starting = host.spawn(Path::new(env!("CARGO_BIN_EXE_echo_host")), &net.subject)?;
            std::thread::sleep(Duration::from_millis(3 * round));
            starting
        } else {
            let running = net.start(host)?.0;
            // The agent must run during some probes, as its start can take only 3 ms.
            std::thread::sleep(Duration::from_millis(40));
            running
        };
    }
    drop(running);
    Ok(net.start(host)?.0)
}

#[test]
fn echoes_continue_without_an_agent_and_say_since_when() -> Result<()> {
    for choice in ["tc", "clsact"] {
        in_a_net(|net| {
            let (host, _) = net.start(&subject(choice))?;
            let mut prober = net.prober(v4(3), v4(2))?;
            prober.warm_up()?;
            drop(host);
            let killed = Instant::now();
            for _ in 0..20 {
                let echo = prober.get_echo().context("no echo without an agent")?;
                ensure!(echo.health() == 0, "{echo:?}");
                std::thread::sleep(Duration::from_millis(20));
            }
            let least = killed.elapsed().as_millis();
            let silent = u128::from(prober.get_echo().context("no echo")?.agent_age_ms());
            // The agent writes its time stamp every 50 ms, if it gets a CPU.
            let most = killed.elapsed().as_millis() + 1_000;
            ensure!(
                (least..=most).contains(&silent),
                "{silent} ms, not {least} to {most}"
            );
            Ok(())
        })
        .with_context(|| format!("echo by {choice}"))?;
    }
    Ok(())
}

#[test]
fn another_program_takes_over_the_link() -> Result<()> {
    if let Some(why) = no_tcx() {
        return skipped("tcx", &why);
    }
    // With another port, the program has other constants. So it is another program, as after an upgrade.
    in_a_net(|net| {
        let host = subject("tc");
        drop(net.start(&host)?);
        net.prober(v4(3), v4(2))?.warm_up()?;
        let before = kernel_objects(net)?;
        drop(net.start(&EchoHost {
            port: PORT + 1,
            ..host.clone()
        })?);
        let between = kernel_objects(net)?;
        ensure!(
            net.prober(v4(3), v4(2))?.try_get_echo()?.is_none(),
            "the old port is still answered"
        );
        drop(net.start(&host)?);
        net.prober(v4(3), v4(2))?
            .get_echo()
            .context("no echo on the first port again")?;
        let link = |objects: &[String]| -> Result<String> {
            let line = objects.iter().find(|line| line.contains(": link "));
            let line = line.context("no link is pinned")?;
            Ok(line.split(" with ").next().unwrap_or_default().to_owned())
        };
        ensure!(
            link(&before)? == link(&between)?,
            "another link: {before:#?} {between:#?}"
        );
        for (objects, port) in [(&before, PORT), (&between, PORT + 1)] {
            let programs: Vec<_> = objects.iter().filter(|line| line.contains("/echo-")).collect();
            ensure!(programs.len() == 1, "{objects:#?}");
            ensure!(
                programs
                    .iter()
                    .all(|line| line.contains(&format!("/echo-{port}:"))),
                "{objects:#?}"
            );
        }
        let maps = |objects: &[String]| {
            objects
                .iter()
                .filter(|line| line.contains(": map "))
                .cloned()
                .collect::<Vec<_>>()
        };
        ensure!(
            maps(&before) == maps(&between) && maps(&before).len() == 9,
            "{before:#?} {between:#?}"
        );
        Ok(())
    })
}

#[test]
fn change_of_the_hook_leaves_one_hook_and_loses_no_echo() -> Result<()> {
    if let Some(why) = no_tcx() {
        return skipped("tcx", &why);
    }
    in_a_net(|net| {
        // The kernel stops an interface from sending for a moment when this qdisc is added. This test is not
        // about that, so it adds the qdisc first.
        net.subject
            .exec(&["tc", "qdisc", "add", "dev", "eth0", "clsact"])?;
        drop(net.start(&subject("tc"))?);
        net.prober(v4(3), v4(2))?.warm_up()?;
        let stop = AtomicBool::new(false);
        std::thread::scope(|scope| {
            let asking = scope.spawn(|| probe_continuously(net, &stop));
            let switched = ["clsact", "tc", "clsact", "tc"]
                .into_iter()
                .try_for_each(|choice| {
                    drop(net.start(&subject(choice))?);
                    let wanted = if choice == "tc" { "at tcx" } else { "filter" };
                    // The kernel detaches a link with a delay.
                    let deadline = Instant::now() + Duration::from_secs(5);
                    loop {
                        let objects = kernel_objects(net)?;
                        let hook = hooks(&objects);
                        if hook.len() == 1 && hook.iter().all(|line| line.starts_with(wanted)) {
                            break;
                        }
                        ensure!(Instant::now() < deadline, "{choice}: {objects:#?}");
                    }
                    Ok(())
                });
            stop.store(true, Ordering::Relaxed);
            let (sent, missed) = asking
                .join()
                .map_err(|_| anyhow::anyhow!("the prober panicked"))??;
            switched?;
            ensure!(missed.is_empty(), "{} of {sent} probes got no echo", missed.len());
            Ok(())
        })
    })
}

#[test]
fn cleanup_leaves_nothing() -> Result<()> {
    let filters_of_tc = usize::from(best_mode() == EchoMode::Clsact);
    for (choice, filters) in [("tc", filters_of_tc), ("clsact", 1)] {
        in_a_net(|net| {
            ensure!(
                pinned_keys(Path::new(BPFFS)).is_empty(),
                "there are keys before the first agent"
            );
            drop(net.start(&subject(choice))?);
            let mut prober = net.prober(v4(3), v4(2))?;
            prober.warm_up()?;
            ensure!(
                pinned_keys(Path::new(BPFFS)) == [(OBSERVER, pair_key(SUBJECT, OBSERVER))].into(),
                "the killed agent left no keys"
            );
            let removed = net.subject.enter(|| cleanup(Path::new(BPFFS)))??;
            ensure!(
                (removed.links, removed.filters, removed.pins) == (1 - filters, filters, true),
                "{removed:?}"
            );
            // The kernel detaches a link with a delay after its last pin is gone.
            let deadline = Instant::now() + Duration::from_secs(5);
            while !kernel_objects(net)?.is_empty() {
                ensure!(Instant::now() < deadline, "{:#?}", kernel_objects(net)?);
            }
            ensure!(prober.try_get_echo()?.is_none(), "an echo after cleanup");
            ensure!(pinned_keys(Path::new(BPFFS)).is_empty(), "keys after cleanup");
            let again = net.subject.enter(|| cleanup(Path::new(BPFFS)))??;
            ensure!(
                (again.links, again.filters, again.pins) == (0, 0, false),
                "{again:?}"
            );
            Ok(())
        })
        .with_context(|| format!("echo by {choice}"))?;
    }
    Ok(())
}

#[test]
fn new_interface_with_an_old_index_gets_a_hook() -> Result<()> {
    if let Some(why) = no_tcx() {
        return skipped("tcx", &why);
    }
    in_own_mounts(|| {
        for round in 0..3 {
            let net = Net::create()?;
            drop(net.start(&subject("tc"))?);
            net.prober(v4(3), v4(2))?
                .warm_up()
                .with_context(|| format!("round {round}"))?;
            let objects = kernel_objects(&net)?;
            let links = objects.iter().filter(|line| line.contains(": link ")).count();
            ensure!(links == 1, "round {round}: {objects:#?}");
        }
        Ok(())
    })
}

#[test]
fn program_without_keys_does_not_replace_the_old_one() -> Result<()> {
    in_a_net(|net| {
        let host = subject("tc");
        drop(net.start(&host)?);
        let mut prober = net.prober(v4(3), v4(2))?;
        prober.warm_up()?;
        // This is the state after an upgrade to another layout: the link exists, and the maps are empty.
        std::fs::remove_dir_all(Path::new(BPFFS).join("node-failure-detector/layout-1"))?;
        let config = Config {
            port: PORT,
            echo: EchoChoice::Tc,
            bpffs: BPFFS.into(),
            members: vec![v4(3)],
        };
        let mut datapath = net.subject.enter(|| HostDatapath::new(&config))?;
        prober
            .get_echo()
            .context("no echo while the new agent knows no member")?;
        net.subject
            .enter(|| datapath.set_local_node(host.id, 0xb008, 2))??;
        prober
            .get_echo()
            .context("no echo while the new agent knows only itself")?;
        net.subject
            .enter(|| datapath.set_peers(&[(OBSERVER, pair_key(SUBJECT, OBSERVER))].into()))??;
        net.subject.enter(|| datapath.follow())?;
        check_best_mode(&datapath)?;
        let echo = prober.get_echo().context("no echo of the new program")?;
        ensure!(
            echo.boot.get() == 0xb008,
            "the old program still answers: {echo:?}"
        );
        let objects = kernel_objects(net)?;
        ensure!(hooks(&objects).len() == 1, "{objects:#?}");
        Ok(())
    })
}

fn record(node_uid: &str) -> KeyRecord {
    KeyRecord {
        node_uid: node_uid.to_owned(),
        key: HostKey([7; 32]),
    }
}

#[test]
fn host_key_stays_after_its_agent_and_is_replaced_whole() -> Result<()> {
    in_own_mounts(|| {
        let (bpffs, pin) = (Path::new(BPFFS), Path::new(BPFFS).join(HOST_KEY));
        ensure!(pinned_host_key(bpffs)?.is_none());
        let id = || -> Result<u32> { Ok(MapData::from_pin(&pin)?.info()?.id()) };
        // An agent that is killed while it pins the key leaves such a pin.
        pin_host_key(bpffs, &record("half"))?;
        std::fs::rename(&pin, Path::new(BPFFS).join("node-failure-detector/host-key-new"))?;
        ensure!(pinned_host_key(bpffs)?.is_none());

        pin_host_key(bpffs, &record("uid-1"))?;
        let first = id()?;
        for _ in 0..2 {
            ensure!(pinned_host_key(bpffs)? == Some(record("uid-1")));
        }
        pin_host_key(bpffs, &record("uid-1"))?;
        ensure!(id()? == first, "the same key was pinned again");
        pin_host_key(bpffs, &record("uid-2"))?;
        ensure!(pinned_host_key(bpffs)? == Some(record("uid-2")));

        let mode = std::fs::metadata(&pin)?.permissions().mode();
        ensure!(mode & 0o777 == 0o600, "mode {mode:o}");
        let kind = MapData::from_pin(&pin)?.info()?.map_type()?;
        ensure!(
            kind == MapType::Stack,
            "{kind:?}: bpftool shows the content of such a map"
        );
        let pins = std::fs::read_dir(Path::new(BPFFS).join("node-failure-detector"))?;
        let names: BTreeSet<_> = pins
            .map(|entry| Ok(entry?.file_name().into_string().unwrap_or_default()))
            .collect::<std::io::Result<_>>()?;
        ensure!(
            names == ["host-key", "layout-1", "layout-2"].map(str::to_owned).into(),
            "{names:?}"
        );
        Namespace::create("bare")?.enter(|| cleanup(bpffs))??;
        ensure!(pinned_host_key(bpffs)?.is_none());
        Ok(())
    })
}

#[test]
fn invalid_pinned_key_is_refused() -> Result<()> {
    in_own_mounts(|| {
        let (bpffs, pin) = (Path::new(BPFFS), Path::new(BPFFS).join(HOST_KEY));
        let refused = |why: &str| -> Result<()> {
            let error = pinned_host_key(bpffs).err().context("accepted")?.reason();
            ensure!(error.contains(why), "{error}");
            std::fs::remove_file(&pin)?;
            Ok(())
        };
        pin_host_key(bpffs, &record("uid-1"))?;
        std::fs::set_permissions(&pin, std::fs::Permissions::from_mode(0o640))?;
        refused("lets others in")?;
        Array::<MapData, [u8; 4096]>::create(1, 0)?.pin(&pin)?;
        refused("is no stack")?;
        Stack::<MapData, [u8; 64]>::create(1, 0)?.pin(&pin)?;
        refused("size")?;
        Stack::<MapData, [u8; 4096]>::create(1, 0)?.pin(&pin)?;
        refused("reading /sys/fs/bpf/node-failure-detector/host-key: No such file")?;
        for (bytes, why) in [(b"\xff", "is no text"), (b"{", "not a key file")] {
            let mut value = [0; 4096];
            for (byte, given) in value.iter_mut().zip(bytes) {
                *byte = *given;
            }
            let mut stack = Stack::<MapData, [u8; 4096]>::create(1, 0)?;
            stack.push(value, 0)?;
            stack.pin(&pin)?;
            refused(why)?;
        }
        Ok(())
    })
}
