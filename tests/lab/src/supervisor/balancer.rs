//! The TCP load balancer in front of the API servers of a stacked control plane.
//!
//! It sends every connection to the first server of its list that accepts it. It needs no health checks,
//! because the supervisor tells it which nodes run. A client therefore never waits on a dead server.

use std::io;
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::thread;
use std::time::Duration;

/// Time limit for a server to accept a connection.
const CONNECT_LIMIT: Duration = Duration::from_secs(1);

/// A list of servers, and the connections to them.
#[derive(Clone, Default)]
pub(super) struct Balancer {
    servers: Arc<Mutex<Vec<Server>>>,
}

struct Server {
    address: SocketAddr,
    connections: Vec<Weak<Connection>>,
}

struct Connection {
    client: TcpStream,
    server: TcpStream,
}

impl Balancer {
    /// Serves the listener until this process ends. The list of servers is empty at first.
    pub(super) fn start(listener: TcpListener) -> Self {
        let balancer = Self::default();
        let shared = balancer.clone();
        thread::spawn(move || {
            for client in listener.incoming().flatten() {
                let balancer = shared.clone();
                thread::spawn(move || balancer.serve(client));
            }
        });
        balancer
    }

    /// Puts a server at the end of the list.
    pub(super) fn add(&self, address: SocketAddr) {
        self.servers().push(Server {
            address,
            connections: Vec::new(),
        });
    }

    /// Takes a server off the list, and closes its connections.
    pub(super) fn remove(&self, address: SocketAddr) {
        let mut servers = self.servers();
        let removed = servers.extract_if(.., |server| server.address == address);
        let connections = removed.flat_map(|server| server.connections);
        for connection in connections.filter_map(|connection| connection.upgrade()) {
            connection.close();
        }
    }

    fn servers(&self) -> MutexGuard<'_, Vec<Server>> {
        self.servers.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn serve(&self, client: TcpStream) {
        let Some(connection) = self.connect(client) else {
            return;
        };
        thread::scope(|scope| {
            scope.spawn(|| connection.copy(&connection.client, &connection.server));
            connection.copy(&connection.server, &connection.client);
        });
    }

    /// Connects a client to the first server that accepts. Without one, the client's connection is closed.
    fn connect(&self, client: TcpStream) -> Option<Arc<Connection>> {
        let addresses: Vec<_> = self.servers().iter().map(|server| server.address).collect();
        let (address, server) = addresses
            .into_iter()
            .find_map(|address| Some((address, TcpStream::connect_timeout(&address, CONNECT_LIMIT).ok()?)))?;
        let connection = Arc::new(Connection { client, server });
        // The server may have been removed meanwhile.
        let mut servers = self.servers();
        let server = servers.iter_mut().find(|server| server.address == address)?;
        server.connections.retain(|other| other.strong_count() > 0);
        server.connections.push(Arc::downgrade(&connection));
        Some(connection)
    }
}

impl Connection {
    /// Copies one direction. Its end or an error closes both, as TLS clients do not half-close.
    fn copy(&self, mut from: &TcpStream, mut to: &TcpStream) {
        let _ = to.set_nodelay(true).and_then(|()| io::copy(&mut from, &mut to));
        self.close();
    }

    fn close(&self) {
        for stream in [&self.client, &self.server] {
            // This fails if the peer has closed it already.
            let _ = stream.shutdown(Shutdown::Both);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::io::{Read, Write};

    use anyhow::Result;

    use super::*;

    /// A server that greets each client with this byte, and keeps the connection open.
    fn server(greeting: u8) -> Result<SocketAddr> {
        let listener = TcpListener::bind("127.0.0.1:0")?;
        let address = listener.local_addr()?;
        thread::spawn(move || {
            let greet = |mut stream: TcpStream| stream.write_all(&[greeting]).map(|()| stream);
            listener.incoming().flatten().map(greet).collect::<Vec<_>>()
        });
        Ok(address)
    }

    /// The next byte, or `None` at the end of the stream.
    fn read(mut stream: &TcpStream) -> Result<Option<u8>> {
        stream.set_read_timeout(Some(Duration::from_secs(20)))?;
        let mut byte = [0];
        Ok((stream.read(&mut byte)? == 1).then_some(byte[0]))
    }

    #[test]
    fn clients_leave_a_removed_server_and_do_not_return_to_it() -> Result<()> {
        let listener = TcpListener::bind("127.0.0.1:0")?;
        let front = listener.local_addr()?;
        let balancer = Balancer::start(listener);
        assert_eq!(read(&TcpStream::connect(front)?)?, None);

        let (first, second) = (server(1)?, server(2)?);
        balancer.add(first);
        balancer.add(second);
        let open = TcpStream::connect(front)?;
        assert_eq!(read(&open)?, Some(1));

        balancer.remove(first);
        assert_eq!(read(&open)?, None);
        balancer.add(first);
        assert_eq!(read(&TcpStream::connect(front)?)?, Some(2));
        Ok(())
    }
}
