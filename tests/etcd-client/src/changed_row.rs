//! Changes a stored value in a way that its checksum does not show, as a machine that is not deterministic would.

use std::error::Error;
use std::fs;
use std::time::{Duration, Instant};

use crate::node_process::Cluster;

/// The polynomial of CRC-32C. Adding it anywhere in a message leaves the checksum as it is.
const POLYNOMIAL: [u8; 5] = [0xf1, 0x76, 0xec, 0x05, 0x01];
const FLUSH_MAX: Duration = Duration::from_secs(60);
const POLL: Duration = Duration::from_millis(100);

/// Stops node `at` once its state has a value that begins with `mark`, and changes each such value.
///
/// # Errors
/// The value does not arrive, the node does not stop, or its state cannot be read or written.
pub async fn stop_and_change(
    cluster: &mut Cluster,
    at: usize,
    mark: &[u8],
) -> Result<(), Box<dyn Error>> {
    let (file, began) = (cluster.data_dir(at).join("state/data.mdb"), Instant::now());
    let places =
        |bytes: &[u8]| Vec::from_iter((0..bytes.len()).filter(|at| bytes[*at..].starts_with(mark)));
    // A node that stops ends the flush under way, and leaves the rest to its log.
    while places(&fs::read(&file)?).is_empty() {
        if began.elapsed() > FLUSH_MAX {
            return Err("the value does not reach the state's file".into());
        }
        tokio::time::sleep(POLL).await;
    }
    cluster.stop(at).await?;
    let mut bytes = fs::read(&file)?;
    for at in places(&bytes) {
        bytes[at..].iter_mut().zip(POLYNOMIAL).for_each(|(byte, by)| *byte ^= by);
    }
    Ok(fs::write(file, bytes)?)
}
