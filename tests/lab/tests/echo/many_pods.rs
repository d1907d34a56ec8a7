//! A sweep on a host with 250 pods and 100,000 sockets.

use std::io::ErrorKind;
use std::net::{TcpListener, TcpStream};
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use detector_core::message::refusal_list::RefusalScope::{All, New};
use detector_lab::netns::{Namespace, add_address};
use detector_lab::skip::skipped;
use detector_lab::wait::until;
use rustix::io::{FdFlags, fcntl_setfd};
use rustix::time::{ClockId, clock_gettime};

use crate::bypass::hosts::{DEAD, LIVING, PAUSED, start, with_hosts};
use crate::faults::GUEST;
use crate::interfaces::ip;
use crate::refusals::{LIMIT, PORT, await_error, send_list};

const PODS: usize = 250;
/// Each pod holds both ends of its connections.
const CONNECTIONS: usize = 200;

fn cpu_time() -> Result<Duration> {
    Ok(clock_gettime(ClockId::ProcessCPUTime).try_into()?)
}

#[test]
#[ignore = "slow: cargo xtask test --all"]
fn sweep_over_many_pods_delays_no_list() -> Result<()> {
    if std::env::var_os(GUEST).is_some() {
        return skipped("real CPUs", "emulated ones are too slow for so many pods");
    }
    with_hosts(|hosts| {
        let (mut pods, mut ending, mut staying) = (Vec::new(), Vec::new(), Vec::new());
        for number in 0..PODS {
            let pod = Namespace::create("many")?;
            let peer = format!("peer name eth0 netns {}", pod.path().display());
            ip(&hosts.host, &format!("link add many{number} up type veth {peer}"))?;
            add_address(&pod, "lo", DEAD[0])?;
            add_address(&pod, "lo", LIVING[0])?;
            let mut sockets = Vec::new();
            pod.enter(|| {
                let listener = TcpListener::bind(("::", PORT))?;
                for _ in 2..CONNECTIONS {
                    sockets.extend([TcpStream::connect((LIVING[0], PORT))?, listener.accept()?.0]);
                }
                for (to, clients) in [(DEAD[0], &mut ending), (LIVING[0], &mut staying)] {
                    clients.push(TcpStream::connect((to, PORT))?);
                    sockets.push(listener.accept()?.0);
                }
                anyhow::Ok(())
            })??;
            // The pod's process inherits them, because one process may not have so many.
            for socket in &sockets {
                fcntl_setfd(socket, FdFlags::empty())?;
            }
            pods.push((pod.spawn(&["sleep", "600"])?, pod));
        }
        let agent = start(&hosts.host)?;
        let (began, cpu_before) = (Instant::now(), cpu_time()?);
        send_list(&agent, &[(DEAD[0], All)])?;
        let count_ended = || ending.iter().filter(|socket| socket.peer_addr().is_err()).count();
        until("the sweep has begun", LIMIT, || Ok(count_ended() > 0))?;
        let sent = Instant::now();
        send_list(&agent, &[(DEAD[0], All), (PAUSED[0], New)])?;
        until("the next list applies", LIMIT, || Ok(agent.status().refused == 2))?;
        let (delay, ended) = (sent.elapsed(), count_ended());
        ensure!(ended < PODS, "the list has waited for the whole sweep");
        until("the sweep has ended", 6 * LIMIT, || Ok(count_ended() == PODS))?;
        for socket in &ending {
            let error = await_error(socket)?;
            // Its server is in the same namespace, and may be closed first.
            let is_ended = matches!(
                error,
                Some(ErrorKind::ConnectionAborted | ErrorKind::ConnectionReset)
            );
            ensure!(is_ended, "{socket:?} got {error:?}");
        }
        let (took, cpu) = (began.elapsed(), cpu_time()? - cpu_before);
        eprintln!("the sweep took {took:?}, and {cpu:?} of CPU; a list waited at most {delay:?}");
        for socket in &staying {
            ensure!(socket.take_error()?.is_none(), "{socket:?} must stay");
        }
        Ok(())
    })
}
