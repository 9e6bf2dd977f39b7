//! Text files as people's editors save them.
//!
//! UTF-8 and UTF-16 are read, with or without a byte-order mark. Any other encoding is refused with the
//! line that shows it: to guess a code page would change names silently.

use std::io::{self, ErrorKind};
use std::path::Path;

/// What some editors put in front of a text.
const BYTE_ORDER_MARK: char = '\u{feff}';

/// Reads the text of a file, without its byte-order mark.
pub(crate) fn read(path: &Path) -> io::Result<String> {
    decode(std::fs::read(path)?)
}

/// The text that `bytes` hold. Configurations begin with an ASCII character, so that a zero byte beside
/// it tells UTF-16 even without a mark.
pub(crate) fn decode(bytes: Vec<u8>) -> io::Result<String> {
    let text = match bytes[..] {
        [0xff, 0xfe, ..] | [1..=0xff, 0, ..] => utf_16(&bytes, u16::from_le_bytes)?,
        [0xfe, 0xff, ..] | [0, 1..=0xff, ..] => utf_16(&bytes, u16::from_be_bytes)?,
        _ => String::from_utf8(bytes).map_err(|error| {
            let before = &error.as_bytes()[..error.utf8_error().valid_up_to()];
            let line = before.iter().filter(|byte| **byte == b'\n').count() + 1;
            malformed(format!("line {line} is not UTF-8: save the file as UTF-8"))
        })?,
    };
    let text = text.strip_prefix(BYTE_ORDER_MARK).unwrap_or(&text);
    // Some editors for the Mac end lines with a carriage return alone.
    Ok(if text.contains('\n') { text.to_owned() } else { text.replace('\r', "\n") })
}

fn utf_16(bytes: &[u8], unit: fn([u8; 2]) -> u16) -> io::Result<String> {
    let (pairs, rest) = bytes.as_chunks();
    let text = String::from_utf16(&pairs.iter().copied().map(unit).collect::<Vec<_>>());
    match text {
        Ok(text) if rest.is_empty() => Ok(text),
        _ => Err(malformed("is not whole UTF-16: save the file as UTF-8".to_owned())),
    }
}

fn malformed(reason: String) -> io::Error {
    io::Error::new(ErrorKind::InvalidData, reason)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_encoding_of_unicode_is_read() {
        let text = "name = \"zürich\"\r\n";
        let wide = |mark: &str, bytes: fn(u16) -> [u8; 2]| {
            format!("{mark}{text}").encode_utf16().flat_map(bytes).collect::<Vec<u8>>()
        };
        for saved in [
            text.as_bytes().to_vec(),
            format!("\u{feff}{text}").into_bytes(),
            wide("\u{feff}", u16::to_le_bytes),
            wide("\u{feff}", u16::to_be_bytes),
            wide("", u16::to_le_bytes),
            wide("", u16::to_be_bytes),
        ] {
            assert_eq!(decode(saved).unwrap(), text);
        }
        assert_eq!(decode(b"a = 1\rb = 2\r".to_vec()).unwrap(), "a = 1\nb = 2\n");
        assert_eq!(decode(Vec::new()).unwrap(), "");
    }

    #[test]
    fn other_encodings_are_refused_with_the_line() {
        let error = decode(b"a = 1\n# Z\xfcrich".to_vec()).unwrap_err().to_string();
        assert_eq!(error, "line 2 is not UTF-8: save the file as UTF-8");
        let odd = decode(b"a\0=\0 ".to_vec()).unwrap_err().to_string();
        assert!(odd.contains("not whole UTF-16"), "{odd}");
    }
}
