//! A Linux control group with a memory limit, of version 1 or 2.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use polyraft_harness::process::Daemon;

const MOUNT: &str = "/sys/fs/cgroup";

/// A group of this process's own; removed when dropped, so its processes must end first.
pub struct ControlGroup {
    dir: PathBuf,
    /// The file that counts kills by the limit.
    events: &'static str,
}

/// Why memory cannot be limited.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ControlGroupError {
    /// Neither version has a memory controller for this process.
    #[error("no memory controller of cgroup v1 or v2 in {MOUNT}; --memory 0 runs without a limit")]
    NoController,
    /// The system refuses.
    #[error("cannot limit memory in {dir}: run as root, or without a limit by --memory 0")]
    Refused {
        /// The group.
        dir: PathBuf,
        /// What the system said.
        #[source]
        source: io::Error,
    },
}

impl ControlGroup {
    /// Creates a group whose processes may use `bytes` together, page cache included, and no swap.
    ///
    /// # Errors
    /// There is no memory controller, or this user may not use it.
    pub fn create(bytes: u64) -> Result<Self, ControlGroupError> {
        let own = fs::read_to_string("/proc/self/cgroup").unwrap_or_default();
        let (parent, limit, (swap, swap_bytes), events) = if let Some(parent) = parent_v1(&own) {
            let swap = ("memory.memsw.limit_in_bytes", bytes);
            (parent, "memory.limit_in_bytes", swap, "memory.oom_control")
        } else {
            let parent = parent_v2(&own).ok_or(ControlGroupError::NoController)?;
            (parent, "memory.max", ("memory.swap.max", 0), "memory.events")
        };
        let dir = parent.join(format!("polyraft-sizes-{}", std::process::id()));
        let refused = |source| ControlGroupError::Refused { dir: dir.clone(), source };
        fs::create_dir(&dir).map_err(refused)?;
        let group = Self { dir: dir.clone(), events };
        fs::write(dir.join(limit), bytes.to_string()).map_err(refused)?;
        // A kernel that does not account for swap lacks this file.
        if dir.join(swap).exists() {
            fs::write(dir.join(swap), swap_bytes.to_string()).map_err(refused)?;
        }
        Ok(group)
    }

    /// Lets `daemon` join the group before its program starts, so that all its memory counts.
    pub fn confine(&self, daemon: &mut Daemon) {
        let script = r#"echo $$ > "$0" && exec "$@""#;
        let head = ["sh".into(), "-c".into(), script.into(), self.dir.join("cgroup.procs").into()];
        daemon.command_line.splice(..0, head);
    }

    /// How many processes the limit has killed.
    pub fn kills(&self) -> u64 {
        let text = fs::read_to_string(self.dir.join(self.events)).unwrap_or_default();
        text.lines().find_map(|line| line.strip_prefix("oom_kill ")?.parse().ok()).unwrap_or(0)
    }
}

impl Drop for ControlGroup {
    fn drop(&mut self) {
        if let Err(error) = fs::remove_dir(&self.dir) {
            eprintln!("left behind: {}: {error}", self.dir.display());
        }
    }
}

/// This process's own group, so that its limits hold for the new one too.
fn parent_v1(own: &str) -> Option<PathBuf> {
    let path = own.lines().find_map(|line| {
        let (controllers, path) = line.split_once(':')?.1.split_once(":/")?;
        controllers.split(',').any(|name| name == "memory").then_some(path)
    })?;
    // A container may have its own group mounted as the root.
    let root = Path::new(MOUNT).join("memory");
    [root.join(path), root].into_iter().find(|dir| dir.join("memory.limit_in_bytes").exists())
}

/// The nearest group that delegates memory. In version 2, a group with processes cannot.
fn parent_v2(own: &str) -> Option<PathBuf> {
    let dir = Path::new(MOUNT).join(own.lines().find_map(|line| line.strip_prefix("0::/"))?);
    let delegates = |dir: &&Path| {
        let names = fs::read_to_string(dir.join("cgroup.subtree_control")).unwrap_or_default();
        names.split_whitespace().any(|name| name == "memory")
    };
    dir.ancestors().find(delegates).map(Path::to_owned)
}
