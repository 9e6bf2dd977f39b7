//! The kinds and versions of the state machines that a node announces. Only code sets them.

use super::NodeConfig;

impl NodeConfig {
    /// The same, for a node whose factory makes machines of this `version` for the topics of `kind`. The kind `""` stands for groups
    /// without a topic.
    ///
    /// A node that announces any kind gets no replica of another kind, nor of a group whose nodes all have a newer version. A node
    /// that announces none takes every group. The cluster heeds this from cluster version 14 on.
    ///
    /// # Examples
    /// ```
    /// # fn run() -> Result<(), Box<dyn std::error::Error>> {
    /// let config = polyraft::NodeConfig::from_toml_file("node.toml")?.with_machine("bank", 2);
    /// assert!(config.machines().eq([("bank", 2)]));
    /// # Ok(()) }
    /// ```
    #[must_use]
    pub fn with_machine(mut self, kind: impl Into<String>, version: u32) -> Self {
        self.machines.insert(kind.into(), version);
        self
    }

    /// The kinds that the node announces, ascending, each with its version.
    pub fn machines(&self) -> impl Iterator<Item = (&str, u32)> {
        self.machines.iter().map(|(kind, version)| (kind.as_str(), *version))
    }
}
