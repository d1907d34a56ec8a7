//! IO: the OIDC tokens of a user in the kubeconfig, which this program shares with kubectl.

use std::collections::HashMap;
use std::fs::{self, File};
use std::io::{ErrorKind, Seek as _, SeekFrom, Write as _};
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, ensure};
use serde_json::Value;

use detector_support::encoding::decode_any;
use detector_support::{bounded, kubeconfig};

/// The tokens of a login. A missing one is empty.
#[derive(Clone, PartialEq, Eq)]
pub(super) struct Tokens {
    pub(super) id: String,
    pub(super) refresh: String,
}

impl Tokens {
    /// Finds them in the `config` of an `auth-provider`.
    pub(super) fn of(settings: &HashMap<String, String>) -> Self {
        let [id, refresh] =
            ["id-token", "refresh-token"].map(|name| settings.get(name).cloned().unwrap_or_default());
        Self { id, refresh }
    }
}

/// The entry of a user. The first file that has it counts.
pub(super) struct StoredTokens {
    pub(super) files: Vec<PathBuf>,
    pub(super) user: String,
}

impl StoredTokens {
    fn find(&self) -> Option<(&Path, Tokens)> {
        let (path, user) = self.files.iter().find_map(|path| {
            let mut users = kubeconfig::read_file(path).ok()??.auth_infos.into_iter();
            Some((path, users.find(|user| user.name == self.user)?))
        })?;
        Some((path, Tokens::of(&user.auth_info?.auth_provider?.config)))
    }

    /// The tokens that are there now.
    pub(super) fn read(&self) -> Option<Tokens> {
        self.find().map(|(_, tokens)| tokens)
    }

    /// Replaces the old tokens, and returns those that are there afterwards.
    pub(super) fn replace(&self, old: &Tokens, new: &Tokens) -> anyhow::Result<Tokens> {
        let (path, _) = self
            .find()
            .with_context(|| format!("no kubeconfig has the user {:?}", self.user))?;
        let lock = path.with_added_extension("lock");
        // The provider may have revoked the old refresh token, so a lock that stays must not cost the new one.
        let is_locked = take_lock(&lock).is_ok();
        let written = rewrite(path, old, new).with_context(|| path.display().to_string());
        if is_locked {
            fs::remove_file(&lock).with_context(|| lock.display().to_string())?;
        }
        written?;
        self.read().context("the user's entry is gone")
    }
}

/// kubectl takes the same lock for some milliseconds. One that lasts for a second was left by a program that has ended.
#[expect(
    clippy::disallowed_methods,
    reason = "an IO file: the command has nothing else to do"
)]
fn take_lock(lock: &Path) -> std::io::Result<File> {
    for _ in 0..20 {
        match File::create_new(lock) {
            Err(error) if error.kind() == ErrorKind::AlreadyExists => {
                std::thread::sleep(Duration::from_millis(50));
            }
            result => return result,
        }
    }
    File::create_new(lock)
}

/// Writes in place, so that the file keeps its owner, its mode and the links to it.
fn rewrite(path: &Path, old: &Tokens, new: &Tokens) -> anyhow::Result<()> {
    let bytes = bounded::read_file(path, kubeconfig::MAX_FILE)?;
    let text = with_tokens(&decode_any(&bytes), old, new)?;
    let mut file = File::options().write(true).open(path)?;
    // The file grows by empty lines first. A full disk then leaves the old text whole.
    let length = usize::try_from(file.seek(SeekFrom::End(0))?)?;
    file.write_all(&vec![b'\n'; text.len().saturating_sub(length)])?;
    file.sync_data()?;
    file.rewind()?;
    file.write_all(text.as_bytes())?;
    Ok(file.set_len(text.len() as u64)?)
}

/// Changes only the tokens in the text, so that comments and unknown fields stay. A missing token stays missing.
fn with_tokens(text: &str, old: &Tokens, new: &Tokens) -> anyhow::Result<String> {
    let parse = |text: &str| kubeconfig::documents(text).map(Value::Array);
    let (mut text, mut expected) = (text.to_owned(), parse(text).context("it is not YAML")?);
    for (old, new) in [(&old.id, &new.id), (&old.refresh, &new.refresh)] {
        if !old.is_empty() {
            text = text.replace(old, new);
            replace_value(&mut expected, old, new);
        }
    }
    ensure!(
        parse(&text) == Some(expected),
        "the tokens cannot be replaced without other changes"
    );
    Ok(text)
}

fn replace_value(value: &mut Value, old: &str, new: &str) {
    match value {
        Value::String(text) if text == old => new.clone_into(text),
        Value::Array(values) => values.iter_mut().for_each(|value| replace_value(value, old, new)),
        Value::Object(fields) => fields
            .values_mut()
            .for_each(|value| replace_value(value, old, new)),
        _ => {}
    }
}

#[cfg(test)]
mod tests {
    use super::{Tokens, with_tokens};

    #[test]
    fn nothing_but_the_tokens_changes() {
        let replace = |text, [id, refresh]: [&str; 2], new_refresh: &str| {
            let tokens = |id: &str, refresh: &str| Tokens {
                id: id.to_owned(),
                refresh: refresh.to_owned(),
            };
            with_tokens(text, &tokens(id, refresh), &tokens("i2", new_refresh)).ok()
        };
        let text = "# mine\r\nid-token: i1\r\nrefresh-token: 'r1'\r\nserver: https://api\r\n";
        assert_eq!(replace(text, ["i1", "r1"], "r2"), Some(text.replace('1', "2")));
        assert_eq!(replace(text, ["", "r1"], "r2"), Some(text.replace("r1", "r2")));
        assert_eq!(replace(text, ["i1", "r1"], "r2'\r\nexec: 'x"), None);
        assert_eq!(replace(text, ["api", "r1"], "r2"), None);
    }
}
