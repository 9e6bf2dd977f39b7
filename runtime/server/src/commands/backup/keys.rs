//! The keys of encrypted backups, as `age-keygen` writes them. No error shows a private key.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, Read, Write};
use std::path::Path;
use std::sync::Arc;
use std::{fmt, iter};

use age::{pq, x25519};
use polyraft::backup::{Decrypt, Encrypt};
use polyraft::config_text::read_text_file;

use crate::commands::error::CommandError;

/// Public keys of one backup. Each adds to every encrypted message: 100 bytes, or 1,600 if it is post-quantum.
const RECIPIENTS_MAX: usize = 32;
const PUBLIC: &str = "age1";
const PRIVATE: &str = "AGE-SECRET-KEY-";

type Recipient = Box<dyn age::Recipient + Send + Sync>;
type Identity = Box<dyn age::Identity + Send + Sync>;

/// By their texts.
struct Recipients(BTreeMap<String, Recipient>);

struct Identities(Vec<Identity>);

/// `None` if nothing is `given`. Each is a public key, or a file with one on each line.
pub(super) fn encryption(given: &[String]) -> Result<Option<Arc<dyn Encrypt>>, CommandError> {
    let mut recipients = BTreeMap::new();
    for value in given.iter().map(|it| it.trim()) {
        let is_key = is_private(value) || value.starts_with(PUBLIC) && !Path::new(value).exists();
        let keys = match is_key {
            true => vec![("--encrypt-to".to_owned(), value.to_owned())],
            false => lines("--encrypt-to", Path::new(value))?,
        };
        for (place, key) in keys {
            let recipient =
                recipient(&key).map_err(|why| CommandError::failed(format!("{place}: {why}")))?;
            recipients.insert(key, recipient);
        }
    }
    match recipients.len() {
        0 => Ok(None),
        1..=RECIPIENTS_MAX => {
            let recipients = Recipients(recipients);
            // Post-quantum keys do not mix with others.
            recipients
                .encrypt(b"")
                .map_err(|error| CommandError::failed(format!("--encrypt-to: {error}")))?;
            Ok(Some(Arc::new(recipients)))
        }
        count => Err(CommandError::failed(format!(
            "--encrypt-to names {count} keys: at most {RECIPIENTS_MAX} are allowed"
        ))),
    }
}

/// The private keys in a file.
pub(super) fn decryption(file: &Path) -> Result<Arc<dyn Decrypt>, CommandError> {
    if is_private(&file.to_string_lossy()) {
        return Err(CommandError::failed(
            "--identity takes the name of a file, not the key itself".to_owned(),
        ));
    }
    let identity = |(place, key): (String, String)| {
        let classic = key.parse().map(|it: x25519::Identity| Box::new(it) as Identity);
        classic.or_else(|_| key.parse().map(|it: pq::Identity| Box::new(it) as Identity)).map_err(
            |_| {
                let rule = format!(
                    "this is no private key. One begins with {PRIVATE}, as `age-keygen` writes it"
                );
                CommandError::failed(format!("{place}: {rule}"))
            },
        )
    };
    let identities: Result<_, _> = lines("--identity", file)?.into_iter().map(identity).collect();
    Ok(Arc::new(Identities(identities?)))
}

fn is_private(text: &str) -> bool {
    text.to_ascii_uppercase().contains(PRIVATE)
}

#[expect(deprecated, reason = "`age-keygen` makes these keys by default")]
fn recipient(key: &str) -> Result<Recipient, String> {
    let classic = key.parse().map(|it: x25519::Recipient| Box::new(it) as Recipient);
    classic.or_else(|_| key.parse().map(|it: pq::Recipient| Box::new(it) as Recipient)).map_err(|_| match key {
        _ if is_private(key) => {
            "this is a private key. Give the public one, which `age-keygen -y FILE` prints".into()
        }
        // A plugin's key has a second 1 behind the plugin's name.
        _ if key.starts_with(PUBLIC) && key.len() < 100 && key.matches('1').count() == 1 => {
            format!("{key:?} is no public key of age: is it complete?")
        }
        _ => format!(
            "this is no public key as `age-keygen` writes it. One begins with {PUBLIC}; those of SSH and of plugins are not supported"
        ),
    })
}

/// The lines of a file but its comments, each with its place for messages. At least one.
fn lines(flag: &str, file: &Path) -> Result<Vec<(String, String)>, CommandError> {
    let failed =
        |why: &dyn fmt::Display| CommandError::failed(format!("{flag} {}: {why}", file.display()));
    if is_encrypted(file) {
        return Err(failed(&"it is encrypted. Decrypt it first, with `age -d -o KEY FILE`"));
    }
    let text = read_text_file(file).map_err(|error| failed(&error))?;
    let lines = text.lines().map(|line| line.split('#').next().unwrap_or_default().trim());
    let lines = iter::zip(1.., lines).filter(|(_, line)| !line.is_empty());
    let place = |number: usize| format!("{flag} {}, line {number}", file.display());
    let lines = Vec::from_iter(lines.map(|(number, line)| (place(number), line.to_owned())));
    if lines.is_empty() { Err(failed(&"it has no key")) } else { Ok(lines) }
}

/// As by `age --passphrase`. A pipe is not looked at: it can be read only once.
fn is_encrypted(file: &Path) -> bool {
    let mut start = [0; 19];
    file.is_file()
        && File::open(file).and_then(|mut file| file.read_exact(&mut start)).is_ok()
        && [b"age-encryption.org/", b"-----BEGIN AGE ENCR"].contains(&&start)
}

impl Encrypt for Recipients {
    fn recipients(&self) -> Vec<String> {
        self.0.keys().cloned().collect()
    }

    fn encrypt(&self, plain: &[u8]) -> io::Result<Vec<u8>> {
        let recipients = self.0.values().map(|it| &**it as &dyn age::Recipient);
        let encryptor = age::Encryptor::with_recipients(recipients).map_err(io::Error::other)?;
        let mut writer = encryptor.wrap_output(Vec::with_capacity(plain.len() + 1_024))?;
        writer.write_all(plain)?;
        writer.finish()
    }
}

impl Decrypt for Identities {
    fn decrypt(&self, encrypted: &[u8]) -> io::Result<Vec<u8>> {
        let identities = self.0.iter().map(|it| &**it as &dyn age::Identity);
        let reader = age::Decryptor::new_buffered(encrypted).and_then(|it| it.decrypt(identities));
        let mut reader = reader.map_err(|error| match error {
            age::DecryptError::NoMatchingKeys => io::Error::other(
                "it is encrypted to other keys; `polyraft backup verify` names them",
            ),
            other => io::Error::other(other),
        })?;
        let mut plain = Vec::with_capacity(encrypted.len());
        reader.read_to_end(&mut plain).map(|_| plain)
    }
}

impl fmt::Debug for Identities {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Identities")
    }
}

impl fmt::Debug for Recipients {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_list().entries(self.0.keys()).finish()
    }
}

#[cfg(test)]
mod tests {
    use age::secrecy::ExposeSecret;

    use super::*;

    /// A private key in a file as an editor on Windows saves it, and the public key.
    #[expect(deprecated, reason = "`age-keygen` makes these keys by default")]
    fn pair() -> (tempfile::NamedTempFile, String) {
        let (identity, mut file) =
            (x25519::Identity::generate(), tempfile::NamedTempFile::new().unwrap());
        write!(file, "\u{feff}# a comment\r\n\r\n{}\r\n", identity.to_string().expose_secret())
            .unwrap();
        (file, identity.to_public().to_string())
    }

    #[test]
    fn each_recipient_decrypts_and_nobody_else() {
        let [(first, one), (second, other), (stranger, _)] = [pair(), pair(), pair()];
        let encrypted = encryption(&[one, other]).unwrap().unwrap().encrypt(b"rows").unwrap();
        let read =
            |file: &tempfile::NamedTempFile| decryption(file.path()).unwrap().decrypt(&encrypted);
        assert_eq!([read(&first).unwrap(), read(&second).unwrap()], [b"rows"; 2]);
        assert!(read(&stranger).unwrap_err().to_string().contains("other keys"));
    }

    #[test]
    fn post_quantum_keys_work_but_not_beside_others() {
        let (identity, mut file) =
            (pq::Identity::generate(), tempfile::NamedTempFile::new().unwrap());
        write!(file, "{}", identity.to_string().expose_secret()).unwrap();
        let keys = [identity.to_public().to_string(), pair().1];
        let encrypted = encryption(&keys[..1]).unwrap().unwrap().encrypt(b"rows").unwrap();
        assert_eq!(decryption(file.path()).unwrap().decrypt(&encrypted).unwrap(), b"rows");
        assert!(encryption(&keys).is_err());
    }

    #[test]
    fn mistakes_are_named_without_a_private_key() {
        let (file, public) = pair();
        let private = read_text_file(file.path()).unwrap().lines().last().unwrap().to_owned();
        let refusal = |value: &str| encryption(&[value.to_owned()]).unwrap_err().to_string();
        for value in [&private, file.path().to_str().unwrap()] {
            let refusal = refusal(value);
            assert!(
                refusal.contains("is a private key") && !refusal.contains(&private),
                "{refusal}"
            );
        }
        assert!(refusal(&public[..40]).contains("is it complete?"));
        assert!(
            encryption(&[String::new()]).is_err(),
            "an empty value must not mean no encryption"
        );
        assert!(refusal("age1yubikey1qwerty").contains("plugins are not supported"));
        let locked = encryption(&[public]).unwrap().unwrap().encrypt(private.as_bytes()).unwrap();
        std::fs::write(file.path(), locked).unwrap();
        assert!(decryption(file.path()).unwrap_err().to_string().contains("Decrypt it first"));
        assert!(!decryption(Path::new(&private)).unwrap_err().to_string().contains(&private));
    }
}
