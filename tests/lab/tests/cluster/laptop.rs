//! The program `kubectl-detector` on a laptop that reaches the cluster only through a proxy: tinyproxy for HTTP, and
//! microsocks for SOCKS. The program for Windows runs under Wine.

use std::fs::{self, File};
use std::net::TcpStream;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, bail, ensure};
use detector_lab::lab::Lab;
use detector_lab::netns::{Namespace, add_address};
use detector_lab::process::{self, Running};
use detector_lab::skip::skipped;
use detector_lab::topology::{API_PORT, HUB};
use detector_lab::wait::until;
use serde_json::Value;
use tempfile::TempDir;

use crate::commands::{COMMAND_LIMIT, files, objects, start};
use crate::{LIMIT, detector};

/// Address of the proxies, on the laptop's only link.
const GATEWAY: &str = "192.0.2.1";
const HTTP_PORT: u16 = 3128;
const SOCKS_PORT: u16 = 1080;

/// Rust's library takes random numbers from this function of Windows 10, which Wine 8.0 lacks.
const PROCESS_PRNG: &str = "unsigned char SystemFunction036(void *, unsigned long);
    __declspec(dllexport) int ProcessPrng(void *bytes, unsigned long long count) { return SystemFunction036(bytes, count); }";

struct Laptop {
    network: Namespace,
    directory: TempDir,
    /// The program, behind `wine` if it needs that.
    program: Vec<PathBuf>,
    _proxies: [Running; 2],
}

impl Laptop {
    fn connect(lab: &Lab, program: Vec<PathBuf>) -> Result<Self> {
        let (hub, network, directory) = (lab.hub()?, Namespace::create("laptop")?, tempfile::tempdir()?);
        let link = format!(
            "ip link add laptop type veth peer name eth0 netns {}",
            network.path().display()
        );
        hub.exec(&Vec::from_iter(link.split(' ')))?;
        for (side, interface, address) in [(&hub, "laptop", GATEWAY), (&network, "eth0", "192.0.2.2")] {
            add_address(side, interface, &format!("{address}/30"))?;
            side.exec(&["ip", "link", "set", interface, "up"])?;
        }
        let config = directory.path().join("tinyproxy.conf");
        fs::write(
            &config,
            format!(
                "Listen {GATEWAY}\nPort {HTTP_PORT}\nTimeout 600\nBasicAuth jane secret\nLogLevel Critical\n"
            ),
        )?;
        let socks = format!("microsocks -i {GATEWAY} -p {SOCKS_PORT} -u jane -P secret");
        let proxies = [
            hub.spawn(&["tinyproxy", "-d", "-c", &config.to_string_lossy()])?,
            hub.spawn(&Vec::from_iter(socks.split(' ')))?,
        ];
        until("both proxies listen", LIMIT, || {
            network.enter(|| {
                [HTTP_PORT, SOCKS_PORT]
                    .iter()
                    .all(|&port| TcpStream::connect((GATEWAY, port)).is_ok())
            })
        })?;
        Ok(Self {
            network,
            directory,
            program,
            _proxies: proxies,
        })
    }

    fn path(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }

    fn command(&self, program: &Path) -> Command {
        let mut command = self.network.command(program);
        command
            .current_dir(&self.directory)
            .env_clear()
            .envs([("PATH", "/usr/bin:/bin"), ("USER", "jane"), ("WINEDEBUG", "-all")])
            // Without .NET and a browser, Wine offers no download.
            .env("WINEDLLOVERRIDES", "mscoree,mshtml=")
            .env("WINEPREFIX", self.path("wine"))
            .env("HOME", self.directory.path());
        command
    }

    fn client(&self, arguments: &str) -> Result<Command> {
        let (program, first_arguments) = self.program.split_first().context("no program")?;
        let mut command = self.command(program);
        command.args(first_arguments).args(arguments.split(' '));
        Ok(command)
    }

    /// Runs a command with `HTTPS_PROXY`, and with this `NO_PROXY`.
    fn ask(&self, arguments: &str, no_proxy: &str) -> Result<String> {
        let mut command = self.client(arguments)?;
        command
            .env("HTTPS_PROXY", format!("http://jane:secret@{GATEWAY}:{HTTP_PORT}"))
            .env("NO_PROXY", no_proxy);
        let output = process::output(&mut command, COMMAND_LIMIT)?;
        eprintln!("$ kubectl-detector {arguments}\n{output}");
        Ok(output)
    }

    fn fails(&self, arguments: &str, no_proxy: &str, reason: &str) -> Result<()> {
        match self.ask(arguments, no_proxy) {
            Ok(output) => bail!("{arguments} did not fail: {output}"),
            Err(error) => ensure!(format!("{error:#}").contains(reason), "{error:#}"),
        }
        Ok(())
    }

    /// Checks, watches and uninstalls. `home` is the user's directory.
    fn operate(&self, lab: &Lab, home: &Path) -> Result<()> {
        let config = lab.kubectl(&["config", "view", "--flatten", "--output=json"])?;
        let mut config: Value = serde_json::from_str(&config)?;
        fs::create_dir_all(home.join(".kube"))?;
        let socks = format!("socks5://jane:secret@{GATEWAY}:{SOCKS_PORT}");
        for (field, value, file) in [
            (
                "server",
                format!("https://{HUB}:{API_PORT}"),
                home.join(".kube/config"),
            ),
            ("proxy-url", socks, self.path("socks.json")),
        ] {
            let cluster = config
                .pointer_mut("/clusters/0/cluster")
                .and_then(Value::as_object_mut);
            cluster
                .context("no cluster")?
                .insert(field.to_owned(), value.into());
            fs::write(file, config.to_string())?;
        }

        self.fails("status", &HUB.to_string(), "tcp connect error")?;
        let check = self.ask("check", GATEWAY)?;
        ensure!(check.contains("all 8 are bound"), "{check}");
        self.fails("status --as jane", "", "User \"jane\" cannot")?;
        self.ask(
            "status --as jane --as-group system:masters --as-uid 7 --as-user-extra a/b=c",
            "",
        )?;
        ensure!(self.ask("plan node-2", "")?.contains("ACTION"));

        let mut watch = self.client("status --watch --kubeconfig socks.json")?;
        watch.stdout(File::create(self.path("watch"))?);
        let watch = Running::start(watch)?;
        until("the watch has printed two rounds", LIMIT, || {
            Ok(fs::read_to_string(self.path("watch"))?.matches("VERDICT").count() >= 2)
        })?;
        drop(watch);
        let drill = self.ask("drill node-2 --seconds 2", "")?;
        ensure!(drill.contains("node-2 was declared dead"), "{drill}");

        let hosts = lab.state()?.hosts;
        ensure!(hosts.iter().all(|host| !files(host).is_empty()) && !objects(lab)?.is_empty());
        self.ask("uninstall --yes --kubeconfig socks.json", "*")?;
        let left = (Vec::from_iter(hosts.iter().flat_map(files)), objects(lab)?);
        ensure!(left.0.is_empty() && left.1.is_empty(), "left behind: {left:#?}");
        Ok(())
    }
}

#[test]
#[ignore = "slow: cargo xtask test --all"]
fn linux_user_checks_watches_and_uninstalls_through_proxies() -> Result<()> {
    let program = detector().with_file_name("kubectl-detector");
    let lab = start("observe")?;
    let laptop = Laptop::connect(&lab, vec![program.clone()])?;
    for name in ["kubectl-detector", "kubectl_complete-detector"] {
        symlink(&program, laptop.path(name))?;
    }
    let mut kubectl = lab.kubectl_command()?;
    kubectl
        .env("PATH", laptop.directory.path())
        .args(["__complete", "detector", "status", "--w"]);
    let words = process::output(&mut kubectl, LIMIT)?;
    ensure!(
        words.starts_with("--watch\t") && words.ends_with("\n:4\n"),
        "{words}"
    );

    laptop.operate(&lab, laptop.directory.path())?;
    drop(laptop);
    lab.down()
}

#[test]
#[ignore = "slow: cargo xtask test --all"]
fn windows_user_checks_watches_and_uninstalls_through_proxies() -> Result<()> {
    let Some(program) = std::env::var_os("DETECTOR_WINDOWS_CLIENT") else {
        return skipped(
            "the program for Windows",
            "`cargo xtask test --all` builds it on Debian 12 for x86-64, and sets DETECTOR_WINDOWS_CLIENT",
        );
    };
    let lab = start("observe")?;
    let laptop = Laptop::connect(&lab, vec!["wine".into(), program.into()])?;
    let run = |program: &str, arguments: &str| {
        process::output(
            laptop.command(Path::new(program)).args(arguments.split(' ')),
            COMMAND_LIMIT,
        )
    };
    let result = run("wine", "wineboot --init").and_then(|_| {
        fs::write(laptop.path("prng.c"), PROCESS_PRNG)?;
        run(
            "x86_64-w64-mingw32-gcc",
            "-shared prng.c -o wine/drive_c/windows/system32/bcryptprimitives.dll",
        )?;
        laptop.operate(&lab, &laptop.path("wine/drive_c/users/jane"))
    });
    // This ends the processes of this WINEPREFIX. It fails if they have ended by themselves.
    let _ended = run("wineserver", "--kill");
    result?;
    drop(laptop);
    lab.down()
}
