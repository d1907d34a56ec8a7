//! Installs agents and stewards in a lab as users do: by `deploy/base`, with a kustomization for the settings.

use std::fs;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result};
use serde_json::{Value, json};

use crate::kubeconfig::write_json;
use crate::lab::Programs;
use crate::layout::Layout;
use crate::options::{DetectorOptions, EnvVar};
use crate::process;

/// The namespace of all our objects.
pub const NAMESPACE: &str = "node-failure-detector";

/// The manifests of this checkout.
pub(crate) const DEPLOY: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../deploy");
/// The stewards' variable that needs the rights in `deploy/force`.
pub(crate) const FORCE: &str = "DETECTOR_FORCE";

/// Time limit of `kubectl apply`, and of a copy.
const LIMIT: Duration = Duration::from_secs(60);

/// Applies the manifests as the administrator.
pub(crate) fn apply(programs: &Programs, layout: &Layout, options: Option<&DetectorOptions>) -> Result<()> {
    let folder = write_kustomization(&layout.root().join("deploy"), options)?;
    let mut command = kubectl(programs, layout);
    command.arg("apply").arg("-k").arg(folder);
    process::output(&mut command, LIMIT).context("applying the manifests of deploy/")?;
    Ok(())
}

/// Copies the manifests, and writes a kustomization with the settings beside them. Returns its folder.
fn write_kustomization(root: &Path, options: Option<&DetectorOptions>) -> Result<PathBuf> {
    let copy = |name: &str| -> Result<String> {
        let (from, to) = (Path::new(DEPLOY).join(name), root.join(name));
        fs::create_dir_all(&to)?;
        for file in fs::read_dir(&from).with_context(|| format!("reading {}", from.display()))? {
            let file = file?;
            fs::copy(file.path(), to.join(file.file_name()))?;
        }
        Ok(format!("../{name}"))
    };
    let lab = root.join("lab");
    fs::create_dir_all(&lab)?;
    let mut variables = options.into_iter().flat_map(|options| &options.steward_env);
    let force = variables
        .find(|variable| variable.name == FORCE)
        .map(|_| copy("force"));
    let patches = options.map_or_else(Vec::new, |options| {
        vec![
            patch("DaemonSet", "agent", &options.agent_env),
            patch("Deployment", "steward", &options.steward_env),
        ]
    });
    let kustomization = json!({
        "apiVersion": "kustomize.config.k8s.io/v1beta1",
        "kind": "Kustomization",
        "resources": [copy("base")?],
        "components": Vec::from_iter(force.transpose()?),
        "patches": patches,
    });
    // JSON is also YAML.
    write_json(&lab.join("kustomization.yaml"), &kustomization)?;
    Ok(lab)
}

/// A patch that adds environment variables to a workload. Its container has the same name.
fn patch(kind: &str, name: &str, env: &[EnvVar]) -> Value {
    // The last value of a name wins.
    let is_last = |at: usize, one: &EnvVar| env.iter().skip(at + 1).all(|later| later.name != one.name);
    let env = env.iter().enumerate().filter(|(at, one)| is_last(*at, one));
    let env = Vec::from_iter(env.map(|(_, one)| one));
    let workload = json!({
        "apiVersion": "apps/v1",
        "kind": kind,
        "metadata": {"name": name, "namespace": NAMESPACE},
        // Otherwise each change of the settings would take 15 s longer for each pod.
        "spec": {"minReadySeconds": 0, "template": {"spec": {"containers": [{"name": name, "env": env}]}}},
    });
    json!({"patch": workload.to_string()})
}

/// Returns a kubectl command with the rights of the lab's administrator. It ignores the caller's
/// configuration.
pub(crate) fn kubectl(programs: &Programs, layout: &Layout) -> Command {
    let (program, subcommand) = programs.command("kubectl");
    let mut command = Command::new(program);
    process::die_with_parent(&mut command);
    command.args(subcommand).env("KUBERC", "off");
    use_lab(&mut command, layout);
    command
}

/// Makes kubectl, helm or `detector cluster` use the lab, with the rights of its administrator.
pub(crate) fn use_lab(command: &mut Command, layout: &Layout) {
    for variable in ["HTTP_PROXY", "HTTPS_PROXY", "ALL_PROXY"] {
        command.env_remove(variable).env_remove(variable.to_lowercase());
    }
    // kubectl finds its plugin in PATH.
    let path = std::env::var_os("PATH").unwrap_or_default();
    let folders = std::env::split_paths(&path).filter(|folder| !folder.as_os_str().is_empty());
    let folders = std::iter::once(layout.root().to_owned()).chain(folders);
    if let Ok(path) = std::env::join_paths(folders) {
        command.env("PATH", path);
    }
    // Their caches are below HOME.
    command
        .env("KUBECONFIG", layout.kubeconfig("admin"))
        .env("HOME", layout.root());
}

/// The command `detector cluster`, with the administrator's rights.
pub(crate) fn cluster(layout: &Layout) -> Command {
    let mut command = Command::new(copy_of_binary(layout));
    process::die_with_parent(&mut command);
    command.arg("cluster");
    use_lab(&mut command, layout);
    command
}

/// The lab's own copy of the detector. Its image contains the same program.
pub(crate) fn copy_of_binary(layout: &Layout) -> PathBuf {
    layout.root().join("detector")
}

/// The image of agents and stewards.
pub(crate) fn image(layout: &Layout) -> PathBuf {
    layout.root().join("detector.tar")
}

/// Writes the lab's copy of the detector, its image, and the link that makes it a plugin of kubectl.
pub(crate) fn prepare(layout: &Layout, options: &DetectorOptions) -> Result<()> {
    let plugin = layout.root().join("kubectl-detector");
    if !plugin.exists() {
        symlink("detector", &plugin).with_context(|| plugin.display().to_string())?;
    }
    write_image(&options.binary, copy_of_binary(layout), &image(layout))
}

/// Copies the detector without its symbols, and writes the image of that copy. Each host imports the image, and symbols would
/// double its size.
pub fn write_image(binary: &Path, copy: PathBuf, archive: &Path) -> Result<()> {
    let mut strip = Command::new("strip");
    strip.arg("-o").arg(&copy).arg(binary);
    process::output(&mut strip, LIMIT).with_context(|| {
        format!(
            "copying {} (`cargo xtask build` builds it; the program `strip` comes with gcc)",
            binary.display()
        )
    })?;
    xtask_image::detector::write(&[copy], None, archive).context("the image of the detector")
}

#[cfg(test)]
mod tests {
    use std::fs;

    use anyhow::Result;
    use serde_json::Value;

    use super::write_kustomization;
    use crate::options::DetectorOptions;

    #[test]
    fn kustomization_contains_base_and_settings() -> Result<()> {
        let folder = tempfile::tempdir()?;
        let options = DetectorOptions::new("/detector".as_ref(), "fast", "enforce");
        let written = write_kustomization(folder.path(), Some(&options))?;
        let text = fs::read(written.join("kustomization.yaml"))?;
        let patches = serde_json::from_slice::<Value>(&text)?;
        let patch = patches.pointer("/patches/1/patch").and_then(Value::as_str);
        let steward: Value = serde_json::from_str(patch.unwrap_or_default())?;
        assert_eq!(
            steward.pointer("/spec/template/spec/containers/0/env/1"),
            Some(&serde_json::json!({"name": "DETECTOR_MODE", "value": "enforce"}))
        );
        assert!(written.join("../base/kustomization.yaml").exists());
        Ok(())
    }
}
