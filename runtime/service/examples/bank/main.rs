//! A sharded bank as a production process. `docs/tutorial.md` runs it.

mod accounts;
mod delivery;
mod routes;

use polyraft::typed::Typed;
use polyraft_service::{AccessRole, Context, Program};

/// The table `[server.service]` of the node's file.
#[derive(Default, serde::Serialize, serde::Deserialize)]
struct Settings {
    /// The largest transfer. Default: no limit.
    amount_max: Option<u64>,
}

fn main() -> std::process::ExitCode {
    Program::new("bank")
        .version(env!("CARGO_PKG_VERSION"))
        .kind("bank", accounts::VERSION, |_, _| Typed(accounts::Accounts))
        .admin_routes(AccessRole::Operate, routes::for_operators)
        .main(async |mut context: Context<Settings>| {
            let topic = context.topic(accounts::topic()).await?;
            let amount_max = context.config().service.amount_max;
            context.serve(routes::for_clients(&topic, amount_max))?;
            delivery::run(&topic).await;
            Ok(())
        })
}
