//! Writes the routes of echoes to members behind routers into a map of the kernel program. This does not run
//! on the real-time thread.
//!
//! An echo leaves through the interface that received its probe, if a route leads back from there. So hosts
//! with two uplinks, or with routing rules by source address, work too. Otherwise, the echo leaves through
//! the first interface of the host's route to the member. The map stays when the agent ends.
#![expect(
    clippy::disallowed_methods,
    reason = "IO file: it reads thousands of routes on another thread, and pauses in between"
)]

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use aya::maps::{HashMap, Map, MapData, MapError};
use detector_common::echo_route::{ProbeSource, address_words};
use tokio::sync::watch;

use super::Error;
use super::maps::WAYS;
use super::pins::Pins;
use crate::clock;
use crate::netlink::route::{Hop, RouteQuery};
use crate::netlink::{LINKS, Netlink, NetlinkEvents, ROUTES};
use detector_core::backoff::Backoff;

/// The agent pauses for this many times as long as it has read routes. So a host whose routes change all the
/// time spends at most a twentieth of a core on this.
const PAUSE_FACTOR: u32 = 19;
/// The shortest pause. Changes come in bursts.
const MIN_PAUSE: Duration = Duration::from_millis(20);

/// The pauses after which a failed update is tried again.
const RETRIES: Backoff = Backoff::new(Duration::from_millis(500), Duration::from_mins(1));

/// Updates the routes of echoes when the members or the routes of the host change. It ends when the sender is
/// dropped, or at once if the kernel has no program.
///
/// # Errors
/// Routes cannot be followed, as there is no netlink socket or the map cannot be opened.
pub async fn update_echo_routes(bpffs: PathBuf, members: watch::Receiver<Vec<IpAddr>>) -> Result<(), Error> {
    let events = NetlinkEvents::of(LINKS | ROUTES).map_err(cannot_follow)?;
    let Some(mut echo_routes) = EchoRoutes::open(&bpffs)? else {
        return Ok(());
    };
    let update = move |members: &[IpAddr]| echo_routes.update(members);
    update_after_changes(events, members, update).await
}

fn cannot_follow(source: io::Error) -> Error {
    Error::Io {
        what: "following changes of routes".to_owned(),
        source,
    }
}

/// Calls `update` after each event, and when the members change. If it fails, it is soon called again, as there
/// may be no further event for a long time.
async fn update_after_changes(
    mut events: NetlinkEvents,
    mut members: watch::Receiver<Vec<IpAddr>>,
    mut update: impl FnMut(&[IpAddr]) -> Result<(), Error> + Send + 'static,
) -> Result<(), Error> {
    let mut last_failure = String::new();
    let mut retry_after = None;
    loop {
        let mut is_retry = false;
        // At first, no member is known. Routes that an earlier agent wrote stay until then.
        tokio::select! {
            changed = members.changed() => if changed.is_err() { return Ok(()) },
            changed = events.next() => changed.map_err(cannot_follow)?,
            () = tokio::time::sleep(retry_after.unwrap_or_default()), if retry_after.is_some() => is_retry = true,
        }
        let known = members.borrow_and_update().clone();
        if known.is_empty() {
            continue;
        }
        let began = clock::now();
        let updated = tokio::task::spawn_blocking(move || {
            let updated = update(&known);
            (update, updated)
        });
        let (returned, updated) = updated
            .await
            .map_err(|error| cannot_follow(io::Error::other(error)))?;
        update = returned;
        retry_after = match (&updated, retry_after) {
            (Ok(()), _) => None,
            (Err(_), Some(last)) if is_retry => Some(RETRIES.after(last)),
            // Something has changed, so the next try may soon succeed.
            (Err(_), _) => Some(RETRIES.pause(1)),
        };
        let failure = updated.err().map(|error| error.reason()).unwrap_or_default();
        if failure != last_failure {
            if !failure.is_empty() {
                tracing::warn!(
                    error = failure,
                    "cannot update all routes of echoes; the agent tries again"
                );
            }
            last_failure = failure;
        }
        let pause = MIN_PAUSE.max(clock::now().since(began) * PAUSE_FACTOR);
        tokio::time::sleep(pause).await;
    }
}

/// The map with the routes of echoes.
struct EchoRoutes {
    netlink: Netlink,
    map: HashMap<MapData, [u64; ProbeSource::WORDS], u64>,
    /// The content of the map.
    written: BTreeMap<ProbeSource, u32>,
}

impl EchoRoutes {
    /// Opens the map of the kernel program, if there is one.
    fn open(bpffs: &Path) -> Result<Option<Self>, Error> {
        let pin = Pins::below(bpffs).map(WAYS);
        if !pin.exists() {
            return Ok(None);
        }
        let netlink = Netlink::open().map_err(Error::during("opening a socket to read routes"))?;
        let map: HashMap<_, [u64; ProbeSource::WORDS], u64> =
            Map::from_map_data(MapData::from_pin(pin)?)?.try_into()?;
        let entries = map.iter().filter_map(Result::ok);
        let entry =
            |(source, interface)| Some((ProbeSource::from_words(source), u32::try_from(interface).ok()?));
        let written = entries.filter_map(entry).collect();
        Ok(Some(Self {
            netlink,
            map,
            written,
        }))
    }

    /// Reads the routes to these members, and writes what has changed. A member without a route gets no
    /// entry. Its echoes go straight back to where its probes came from.
    fn update(&mut self, members: &[IpAddr]) -> Result<(), Error> {
        let wanted = find_echo_routes(members, &mut self.netlink);
        let mut first_error = Ok(());
        let mut note = |done: Result<(), MapError>| {
            if first_error.is_ok() {
                first_error = done;
            }
        };
        // Old entries are removed first, to make room. Without an entry, an echo goes straight back to where
        // its probe came from.
        let gone = self.written.keys().filter(|source| !wanted.contains_key(*source));
        for source in gone.copied().collect::<Vec<_>>() {
            match self.map.remove(&source.to_words()) {
                // The next update tries again.
                Err(error) if !is_missing_entry(&error) => note(Err(error)),
                _ => _ = self.written.remove(&source),
            }
        }
        for (source, interface) in wanted {
            if self.written.get(&source) != Some(&interface) {
                match self.map.insert(source.to_words(), u64::from(interface), 0) {
                    Ok(()) => _ = self.written.insert(source, interface),
                    Err(error) => note(Err(error)),
                }
            }
        }
        Ok(first_error?)
    }
}

/// Whether an entry could not be removed because it was not there.
fn is_missing_entry(error: &MapError) -> bool {
    matches!(error, MapError::SyscallError(error) if error.io_error.kind() == io::ErrorKind::NotFound)
}

/// Queries of the host's routes. If a query fails or finds no route, there is no hop.
trait RouteLookup {
    /// All next hops to `to` that are up.
    fn hops(&mut self, to: IpAddr) -> Vec<Hop>;
    /// Whether a route through a router also leads to `to` by this interface. The query uses the source
    /// address of packets that leave by it.
    fn leads_back(&mut self, to: IpAddr, interface: u32) -> bool;
}

impl RouteLookup for Netlink {
    fn hops(&mut self, to: IpAddr) -> Vec<Hop> {
        self.hops_to(to, RouteQuery::default()).unwrap_or_default()
    }

    fn leads_back(&mut self, to: IpAddr, interface: u32) -> bool {
        let source = self.source_address(to, interface).ok().flatten();
        let query = RouteQuery {
            source,
            interface: Some(interface),
        };
        let hops = self.hops_to(to, query).unwrap_or_default();
        hops.iter().any(|hop| hop.is_routed && hop.interface == interface)
    }
}

/// The entries of the map: the interface through which an echo leaves. There is one for each member behind
/// routers, and each interface that leads to any member.
fn find_echo_routes(members: &[IpAddr], routes: &mut impl RouteLookup) -> BTreeMap<ProbeSource, u32> {
    let hops: Vec<(IpAddr, Vec<Hop>)> = members.iter().map(|to| (*to, routes.hops(*to))).collect();
    let all = hops.iter().flat_map(|(_, hops)| hops);
    let interfaces: BTreeSet<u32> = all.map(|hop| hop.interface).collect();
    let mut echo_routes = BTreeMap::new();
    for (to, hops) in hops {
        let Some(first) = hops.first().filter(|_| hops.iter().all(|hop| hop.is_routed)) else {
            continue;
        };
        for interface in &interfaces {
            let is_a_hop = hops.iter().any(|hop| hop.interface == *interface);
            let out = if is_a_hop || routes.leads_back(to, *interface) {
                *interface
            } else {
                first.interface
            };
            echo_routes.insert(ProbeSource::new(address_words(to), *interface), out);
        }
    }
    echo_routes
}

#[cfg(test)]
mod tests {

    use std::collections::BTreeMap;
    use std::net::IpAddr;
    use std::time::Duration;

    use detector_common::echo_route::{ProbeSource, address_words};
    use tokio::sync::{mpsc, watch};

    use super::{Hop, RouteLookup, find_echo_routes, update_after_changes};
    use crate::datapath::Error;
    use crate::netlink::NetlinkEvents;

    /// Routes by destination, and the interfaces that lead back as well.
    struct Table {
        hops: BTreeMap<IpAddr, Vec<Hop>>,
        back: Vec<(IpAddr, u32)>,
    }

    impl RouteLookup for Table {
        fn hops(&mut self, to: IpAddr) -> Vec<Hop> {
            self.hops.get(&to).cloned().unwrap_or_default()
        }
        fn leads_back(&mut self, to: IpAddr, interface: u32) -> bool {
            self.back.contains(&(to, interface))
        }
    }

    #[test]
    fn echo_uses_interface_of_its_probe_if_it_leads_back() {
        let hop = |interface, is_routed| Hop { interface, is_routed };
        let [on_link, single, two, ruled, nowhere] =
            [1, 2, 3, 4, 5].map(|last| IpAddr::from([10, 0, 0, last]));
        let mut table = Table {
            hops: BTreeMap::from([
                (on_link, vec![hop(2, false)]),
                (single, vec![hop(3, true)]),
                (two, vec![hop(3, true), hop(4, true)]),
                (ruled, vec![hop(4, true)]),
            ]),
            back: vec![(ruled, 2)],
        };
        let found = find_echo_routes(&[on_link, single, two, ruled, nowhere], &mut table);
        let expected = [
            (single, [3, 3, 3]),
            // Both next hops are equally good, and the other one may be dead.
            (two, [3, 3, 4]),
            (ruled, [2, 4, 4]),
        ];
        let entries = expected.into_iter().flat_map(|(to, out)| {
            let by_interface = [2, 3, 4].into_iter().zip(out);
            by_interface.map(move |(interface, out)| (ProbeSource::new(address_words(to), interface), out))
        });
        assert_eq!(found, entries.collect());
    }

    #[tokio::test]
    async fn failed_update_is_tried_again_without_a_change() {
        let (members, known) = watch::channel(Vec::new());
        let (calls, mut called) = mpsc::unbounded_channel();
        let mut is_first = true;
        let update = move |to: &[IpAddr]| {
            calls.send(to.to_vec()).unwrap();
            if std::mem::replace(&mut is_first, false) {
                return Err(Error::Missing("entry"));
            }
            Ok(())
        };
        // This subscription has no group, so no event ever comes.
        let no_events = NetlinkEvents::of(0).unwrap();
        tokio::spawn(update_after_changes(no_events, known, update));
        let member = IpAddr::from([10, 0, 0, 1]);
        members.send_replace(vec![member]);
        for _ in 0..2 {
            let call = tokio::time::timeout(Duration::from_secs(20), called.recv());
            assert_eq!(call.await.unwrap(), Some(vec![member]));
        }
    }
}
