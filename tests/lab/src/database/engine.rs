//! What differs between the databases of a lab.

use std::net::SocketAddr;
use std::process::Command;

use crate::debian;
use crate::images::{self, Image};
use crate::netns::Namespace;
use crate::topology::Host;

/// The node through whose NodePort the client connects. No database runs there.
pub(crate) const GATEWAY: Host = Host(1);

/// A database, and the way in which it is deployed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Engine {
    /// PostgreSQL in a StatefulSet.
    Postgres,
    /// MariaDB in a Deployment of one pod, with the strategy `Recreate`.
    MariaDb,
}

impl Engine {
    pub(crate) const ALL: [Self; 2] = [Self::Postgres, Self::MariaDb];

    /// Name of its workload, Service and volume, and its label `app`.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Postgres => "postgres",
            Self::MariaDb => "mariadb",
        }
    }

    pub(crate) fn image(self) -> Image {
        match self {
            Self::Postgres => images::postgres(),
            Self::MariaDb => images::mariadb(),
        }
    }

    pub(super) const fn manifests(self) -> &'static str {
        match self {
            Self::Postgres => include_str!("../../manifests/postgres.yaml"),
            Self::MariaDb => include_str!("../../manifests/mariadb.yaml"),
        }
    }

    /// Its workload, as kubectl takes it.
    pub(super) const fn workload(self) -> &'static str {
        match self {
            Self::Postgres => "statefulset/postgres",
            Self::MariaDb => "deployment/mariadb",
        }
    }

    /// The port of its pod.
    pub(crate) const fn port(self) -> u16 {
        match self {
            Self::Postgres => 5432,
            Self::MariaDb => 3306,
        }
    }

    pub(super) fn address(self, gateway: Host) -> SocketAddr {
        let port = match self {
            Self::Postgres => 30_081,
            Self::MariaDb => 30_082,
        };
        (gateway.address(), port).into()
    }

    /// Its own client, which prints bare values and ends at the first error. It runs `statements`, or else those on
    /// its standard input.
    pub(crate) fn client(self, network: &Namespace, statements: Option<&str>) -> Command {
        self.client_through(GATEWAY, network, statements)
    }

    /// The same through the NodePort of this node.
    pub(super) fn client_through(
        self,
        gateway: Host,
        network: &Namespace,
        statements: Option<&str>,
    ) -> Command {
        let (program, flags, run) = match self {
            Self::Postgres => (
                // Debian's `psql` on PATH is a Perl script, which starts slowly.
                if debian::is_13() {
                    "/usr/lib/postgresql/17/bin/psql"
                } else {
                    "/usr/lib/postgresql/15/bin/psql"
                },
                "--no-psqlrc --quiet --no-align --tuples-only --set=ON_ERROR_STOP=1 --username=postgres",
                "--command",
            ),
            Self::MariaDb => (
                "/usr/bin/mariadb",
                "--no-defaults --batch --skip-column-names --unbuffered --skip-reconnect --skip-ssl",
                "--execute",
            ),
        };
        let mut command = network.command(program);
        command
            .env_clear()
            .args(flags.split(' '))
            .arg(format!("--host={}", self.address(gateway).ip()))
            .arg(format!("--port={}", self.address(gateway).port()))
            .args(statements.map(|statements| format!("{run}={statements}")));
        command
    }
}
