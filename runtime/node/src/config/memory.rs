//! `limits.memory_bytes`: the memory by which the runtime and its services size their buffers.

use std::fs;
use std::path::Path;

use super::error::Findings;
use super::{NodeConfig, NodeConfigBuilder};

const BYTES_MIN: u64 = 256 << 20;
/// Control groups of version 1 show a value near 2^63 for no limit.
const NO_LIMIT_BYTES: u64 = 1 << 60;

impl NodeConfig {
    /// The memory that this node should stay within, in bytes: the setting, or else the limit of the process's control group as
    /// it was when the configuration was built. At least 256 MiB; `None` without either.
    ///
    /// The runtime gives an eighth to the log entries of all groups, and one to their write buffers. Beyond that, groups flush
    /// earlier and take their leaders' entries more slowly. A service should size its own buffers by this value too.
    pub fn memory_bytes(&self) -> Option<u64> {
        self.memory_bytes.or(self.control_group_bytes.map(|bytes| bytes.max(BYTES_MIN)))
    }
}

impl NodeConfigBuilder {
    /// Sets [`NodeConfig::memory_bytes`], from 256 MiB. Set it where the node shares its control group with much else.
    ///
    /// # Examples
    /// ```
    /// # fn run(builder: polyraft::NodeConfigBuilder) -> Result<(), Box<dyn std::error::Error>> {
    /// assert_eq!(builder.memory_bytes(1 << 30).build()?.memory_bytes(), Some(1 << 30));
    /// # Ok(()) }
    /// ```
    #[must_use]
    pub fn memory_bytes(mut self, bytes: u64) -> Self {
        self.memory_bytes = Some(bytes);
        self
    }
}

pub(super) fn check(setting: Option<u64>, findings: &mut Findings) {
    if let Some(bytes) = setting {
        findings.require(
            bytes >= BYTES_MIN,
            "limits.memory_bytes",
            bytes,
            "must be at least 256MiB",
        );
    }
}

/// The lowest limit of this process's control group and those above it.
pub(super) fn control_group_bytes() -> Option<u64> {
    lowest_limit(&fs::read_to_string("/proc/self/cgroup").ok()?, Path::new("/sys/fs/cgroup"))
}

/// In a container the mount may be the group itself, so folders that are missing are skipped.
fn lowest_limit(groups: &str, mount: &Path) -> Option<u64> {
    let of_line = |line: &str| {
        let (controllers, path) = line.split_once(':')?.1.split_once(':')?;
        let (root, file) = match controllers {
            "" => (mount.to_owned(), "memory.max"),
            _ if controllers.split(',').any(|it| it == "memory") => {
                (mount.join("memory"), "memory.limit_in_bytes")
            }
            _ => return None,
        };
        let limit = |group: &Path| {
            fs::read_to_string(root.join(group).join(file)).ok()?.trim().parse().ok()
        };
        Path::new(path.trim_start_matches('/')).ancestors().filter_map(limit).min()
    };
    groups.lines().filter_map(of_line).min().filter(|bytes: &u64| *bytes < NO_LIMIT_BYTES)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_lowest_limit_of_a_group_and_its_parents_counts() {
        let mount = tempfile::tempdir().unwrap();
        let limit = |file: &str, text: &str| {
            fs::create_dir_all(mount.path().join(file).parent().unwrap()).unwrap();
            fs::write(mount.path().join(file), text).unwrap();
        };
        let of = |groups| lowest_limit(groups, mount.path());
        limit("a/b/memory.max", "max\n");
        limit("memory/c/memory.limit_in_bytes", "9223372036854771712\n");
        assert_eq!(of("4:memory:/c\n2:cpu:/a\n0::/a/b\n"), None);
        limit("a/memory.max", "700\n");
        assert_eq!(of("0::/a/b\n"), Some(700));
        limit("memory/memory.limit_in_bytes", "500\n");
        assert_eq!(of("4:cpu,memory:/docker/not/mounted\n0::/\n"), Some(500));
    }
}
