//! The password of `polyraft kafka user set`, from a file or from standard input.
//!
//! Promise: a byte order mark and line ends at the end are not part of it; spaces are. No error shows the password, nor the
//! file's name, which may be the password by mistake.

use std::fs::File;
use std::io::{self, IsTerminal, Read};
use std::path::Path;

use polyraft_kafka::security::{Credentials, PASSWORD_BYTES_MAX, PasswordError};

/// Room for the longest password in UTF-16, and for line ends.
const FILE_BYTES_MAX: usize = 4 * PASSWORD_BYTES_MAX;

/// The keys of the password in `file`, where `-` is standard input. An error is a message for the operator.
pub(super) fn credentials(file: &Path) -> Result<Credentials, String> {
    let password = if file != Path::new("-") {
        File::open(file).map_err(unreadable).and_then(read)
    } else if io::stdin().is_terminal() {
        Err("a terminal would show the password: pipe it in, or name a file".to_owned())
    } else {
        read(io::stdin().lock())
    };
    let derived =
        password.and_then(|it| Credentials::derive(&it).map_err(|error| error.to_string()));
    derived.map_err(|why| format!("--password-file: {why}"))
}

fn read(source: impl Read) -> Result<String, String> {
    let mut bytes = Vec::new();
    source.take(FILE_BYTES_MAX as u64 + 1).read_to_end(&mut bytes).map_err(unreadable)?;
    if bytes.len() > FILE_BYTES_MAX {
        return Err(PasswordError::TooLong.to_string());
    }
    let text = match bytes.as_slice() {
        [0xff, 0xfe, rest @ ..] => utf_16(rest, u16::from_le_bytes),
        [0xfe, 0xff, rest @ ..] => utf_16(rest, u16::from_be_bytes),
        [0xef, 0xbb, 0xbf, rest @ ..] | rest => String::from_utf8(rest.to_vec()).ok(),
    };
    let text = text.ok_or("the file must be UTF-8, or UTF-16 with a byte order mark")?;
    Ok(text.trim_end_matches(['\r', '\n']).to_owned())
}

/// Windows PowerShell writes this.
fn utf_16(bytes: &[u8], unit: fn([u8; 2]) -> u16) -> Option<String> {
    let units = bytes.chunks(2).map(|pair| pair.try_into().ok().map(unit));
    String::from_utf16(&units.collect::<Option<Vec<_>>>()?).ok()
}

fn unreadable(error: io::Error) -> String {
    format!("cannot read the file: {error}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn files_as_people_save_them_give_the_same_password() {
        for file in [
            " pü ".as_bytes(),
            " pü \n".as_bytes(),
            " pü \n\n".as_bytes(),
            "\u{feff} pü \r\n".as_bytes(),
            b"\xff\xfe \0p\0\xfc\0 \0\r\0\n\0",
            b"\xfe\xff\0 \0p\0\xfc\0 ",
        ] {
            assert_eq!(read(file).unwrap(), " pü ", "{file:?}");
        }
        assert!(read(io::repeat(b'x')).unwrap_err().contains("longer than 1024 bytes"));
    }

    #[test]
    fn an_error_names_the_rule_and_no_secret() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("secret");
        let refused = |rule: &str| {
            let error = credentials(&file).unwrap_err();
            assert!(error.starts_with("--password-file: ") && error.contains(rule), "{error}");
            assert!(!error.contains("secret"), "{error}");
        };
        refused("cannot read the file");
        for (content, rule) in [
            (&b"\r\n"[..], "is empty"),
            (b"secret\nsecret\n", "one line"),
            (b"secret\xfc", "must be UTF-8"),
            (b"\xff\xfesecret!", "must be UTF-8"),
        ] {
            std::fs::write(&file, content).unwrap();
            refused(rule);
        }
    }
}
