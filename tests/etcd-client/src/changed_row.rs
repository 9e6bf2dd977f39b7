//! Changes a stored value in a way that its checksum does not show, as a machine that is not deterministic would.

use std::path::Path;
use std::{fs, io};

/// The polynomial of CRC-32C. Adding it anywhere in a message leaves the checksum as it is.
const POLYNOMIAL: [u8; 5] = [0xf1, 0x76, 0xec, 0x05, 0x01];

/// Changes each value that begins with `mark`, in the state of a node that has stopped in good order.
///
/// # Errors
/// The state has no such value, or cannot be read or written.
pub fn change(data_dir: &Path, mark: &[u8]) -> io::Result<()> {
    let file = data_dir.join("state/data.mdb");
    let mut bytes = fs::read(&file)?;
    let places = Vec::from_iter((0..bytes.len()).filter(|at| bytes[*at..].starts_with(mark)));
    for at in &places {
        bytes[*at..].iter_mut().zip(POLYNOMIAL).for_each(|(byte, by)| *byte ^= by);
    }
    match places.is_empty() {
        true => Err(io::Error::other("the value is not in the state's file")),
        false => fs::write(file, bytes),
    }
}
