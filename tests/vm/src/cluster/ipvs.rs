//! A node dies while clients call its pods through the guest, whose kube-proxy uses IPVS.

use std::io::{self, ErrorKind, Read as _, Write as _};
use std::net::{SocketAddr, TcpStream};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use detector_controller::incident::Step;
use detector_lab::moment::Moment;
use detector_lab::wait::until;
use detector_lab::workload::{NGINX_PODS, NGINX_PORT};

use super::LIMIT;
use super::node::{GUEST, GuestNode};

/// A client gives up after this time.
const PATIENCE: Duration = Duration::from_secs(3);
/// Open connections end 10 s after the death. IPVS would keep them for 15 minutes.
const END_LIMIT: Duration = Duration::from_secs(40);
/// IPVS takes the pods in turn, so these calls reach each of them several times.
const CALLS: usize = 4 * NGINX_PODS;

/// Cuts the power of another node. The guest's kube-proxy is stopped, so that only the agent can help its clients.
pub(super) fn lose_another_node(guest: &GuestNode) -> Result<String> {
    let lab = &guest.lab;
    let all = lab.with_cluster(|cluster| cluster.pods("default"))?;
    let victim = all
        .iter()
        .filter_map(|pod| pod.node.clone())
        .min()
        .context("no pod")?;
    let doomed = Vec::from_iter(all.iter().filter(|pod| pod.node.as_ref() == Some(&victim)));
    let client = lab.client()?;
    let mut open = None;
    until("a connection leads to a pod of the victim", LIMIT, || {
        let called = client.enter(call)?.ok();
        open = called.filter(|(_, answer)| doomed.iter().any(|pod| answer.contains(&pod.name)));
        Ok(open.is_some())
    })?;
    let (mut open, _) = open.context("no connection")?;
    guest.run_script(&format!(
        "grep -q :{NGINX_PORT:04X} /proc/net/ip_vs && pkill -STOP kube-proxy"
    ))?;

    let began = Moment::now();
    lab.cut(&victim)?;
    until("the agents are told to reject connections", LIMIT, || {
        let mut steps = guest.records(began)?.into_iter();
        Ok(steps.any(|(_, step)| matches!(step, Step::Connections { refused: 1.., .. })))
    })?;
    let outcome = || Ok(client.enter(call)?.map(drop).map_err(|error| error.kind()));
    let refused = Err(ErrorKind::ConnectionRefused);
    until(
        "a connection is rejected",
        END_LIMIT,
        || Ok(outcome()? == refused),
    )?;
    let outcomes = (0..CALLS).map(|_| outcome()).collect::<Result<Vec<_>>>()?;
    ensure!(
        outcomes.contains(&Ok(())) && outcomes.iter().all(|found| found.is_ok() || *found == refused),
        "new connections: {outcomes:?}"
    );

    open.set_read_timeout(Some(END_LIMIT))?;
    let end = open.read(&mut [0]).map_err(|error| error.kind());
    ensure!(
        end == Err(ErrorKind::ConnectionReset),
        "the idle connection: {end:?}"
    );
    Ok("new connections to dead pods are rejected, and an idle one ends".to_owned())
}

/// Sends a request to the guest's NodePort. Returns the connection, and the answer with the name of the pod.
fn call() -> io::Result<(TcpStream, String)> {
    let mut connection =
        TcpStream::connect_timeout(&SocketAddr::from((GUEST.address(), NGINX_PORT)), PATIENCE)?;
    connection.set_read_timeout(Some(PATIENCE))?;
    connection.write_all(b"GET / HTTP/1.1\r\nHost: lab\r\n\r\n")?;
    let mut answer = [0; 4_096];
    let length = connection.read(&mut answer)?;
    let answer = String::from_utf8_lossy(answer.get(..length).unwrap_or_default());
    Ok((connection, answer.into_owned()))
}
