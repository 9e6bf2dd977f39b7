//! Deprecated: the earlier names of what was moved or renamed. Programs that use them go on working.

use crate::test_hooks::TestHooks;
use crate::{GroupSpec, Node, NodeConfig, StartError, StateMachine};

/// Now `test_hooks`.
#[deprecated = "use `test_hooks`"]
pub mod seams {
    pub use crate::test_hooks::TestHooks as Seams;
    pub use crate::test_hooks::*;
}

impl Node {
    #[doc(hidden)]
    #[deprecated = "use `start_with_hooks`"]
    pub async fn start_with_seams(
        config: NodeConfig,
        machine: impl Fn(&GroupSpec) -> Box<dyn StateMachine> + Send + Sync + 'static,
        hooks: TestHooks,
    ) -> Result<Self, StartError> {
        Self::start_with_hooks(config, machine, hooks).await
    }
}
