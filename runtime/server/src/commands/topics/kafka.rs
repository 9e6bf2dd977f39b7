//! `polyraft kafka user`: who may use Kafka's protocol, and for what.
//!
//! Promise: a password stays on this machine. Only keys that are derived from it are sent.
//! Not here: the rules for names and grants, which the node checks.

use std::path::PathBuf;

use clap::{Args, Subcommand, ValueEnum};
use polyraft_kafka::security::{Grant, Right, Scope, UserSetup, UserView};
use serde::Serialize;
use serde_json::json;

use super::kafka_password;
use crate::commands::client::admin_args::{AdminArgs, Table, percent_encoded};
use crate::commands::client::change_args::ChangeArgs;
use crate::commands::error::CommandError;

/// Arguments of `polyraft kafka`.
#[derive(Debug, Args)]
pub struct KafkaArgs {
    #[command(subcommand)]
    command: KafkaCommand,
}

#[derive(Debug, Subcommand)]
enum KafkaCommand {
    /// Show and change the users of Kafka's clients, and their grants.
    #[command(subcommand)]
    User(UserCommand),
}

#[derive(Debug, Subcommand)]
enum UserCommand {
    /// Create a user, or replace its password. Connections that signed in with the old one end.
    Set(SetArgs),
    /// Remove a user with its grants. Its connections end.
    Remove(Target),
    /// Show the users and their grants.
    List(AdminArgs),
    /// Give a user a right on the topics, consumer groups or transactional ids that begin with a prefix.
    Grant(GrantArgs),
    /// Take back one grant, named exactly as it was given.
    Revoke(GrantArgs),
}

#[derive(Debug, Args)]
struct Target {
    /// The user's name, or the common name of its client certificate.
    #[arg(value_parser = clap::builder::NonEmptyStringValueParser::new())]
    name: String,
    #[command(flatten)]
    change: ChangeArgs,
}

#[derive(Debug, Args)]
struct SetArgs {
    /// The file with the password on one line, or - for standard input. Without it, the user needs a client certificate.
    #[arg(long, value_name = "FILE")]
    password_file: Option<PathBuf>,
    /// Take the password from a user who has one.
    #[arg(long, conflicts_with = "password_file")]
    remove_password: bool,
    #[command(flatten)]
    target: Target,
}

#[derive(Debug, Args)]
struct GrantArgs {
    #[command(flatten)]
    target: Target,
    /// What the user may do.
    #[arg(value_enum)]
    right: RightArg,
    #[command(flatten)]
    prefixes: Prefixes,
}

#[derive(Debug, Args)]
#[group(required = true, multiple = false)]
struct Prefixes {
    /// On the topics whose names begin with this. "" means all topics.
    #[arg(long, value_name = "PREFIX")]
    topics: Option<String>,
    /// On the consumer groups whose ids begin with this. "" means all groups.
    #[arg(long, value_name = "PREFIX")]
    groups: Option<String>,
    /// On the transactional ids that begin with this. "" means all. Producers need write.
    #[arg(long, value_name = "PREFIX")]
    transactional_ids: Option<String>,
}

#[derive(Debug, Clone, Copy, ValueEnum)]
enum RightArg {
    /// Fetch from topics, or be a member of groups. A consumer needs both.
    Read,
    /// Produce to topics, or with transactional ids.
    Write,
    /// Read and write, and also create, change and delete. On all topics, it includes the cluster.
    Admin,
}

pub(crate) async fn run(args: KafkaArgs) -> Result<(), CommandError> {
    let KafkaCommand::User(command) = args.command;
    match command {
        UserCommand::Set(SetArgs { password_file, remove_password, target }) => {
            let mut setup = UserSetup::default();
            setup.remove_password = remove_password;
            let credentials = password_file.as_deref().map(kafka_password::credentials);
            setup.credentials = credentials.transpose().map_err(CommandError::failed)?;
            target.send("credentials", &setup).await
        }
        UserCommand::Remove(target) => target.send("removals", &json!({})).await,
        UserCommand::List(admin) => {
            admin.show("/kafka/users", |users: &Vec<UserView>| table(users)).await
        }
        UserCommand::Grant(args) => args.target.send("grants", &args.grant()).await,
        UserCommand::Revoke(args) => args.target.send("revocations", &args.grant()).await,
    }
}

impl Target {
    async fn send(&self, action: &str, body: &impl Serialize) -> Result<(), CommandError> {
        let path = format!("/kafka/users/{}/{action}", percent_encoded(&self.name));
        self.change.send(&path, body).await
    }
}

impl GrantArgs {
    fn grant(&self) -> Grant {
        let right = match self.right {
            RightArg::Read => Right::Read,
            RightArg::Write => Right::Write,
            RightArg::Admin => Right::Admin,
        };
        let Prefixes { topics, groups, transactional_ids } = &self.prefixes;
        let given = [
            (Scope::Topics, topics),
            (Scope::Groups, groups),
            (Scope::TransactionalIds, transactional_ids),
        ];
        let grant = |(scope, prefix): (_, &Option<String>)| {
            Some(Grant { scope, prefix: prefix.clone()?, right })
        };
        given.into_iter().find_map(grant).expect("clap requires one of them")
    }
}

/// One row per grant, so that `grep` finds a user's.
fn table(users: &[UserView]) -> String {
    if users.is_empty() {
        return "there are no Kafka users: create one with `polyraft kafka user set`\n".to_owned();
    }
    let mut table = Table::new(["user", "password", "grant"]);
    for user in users {
        let password = if user.has_password { "yes" } else { "no" };
        let none = (user.grants.is_empty() && user.acls.is_empty()).then(|| "none".to_owned());
        for grant in user.grants.iter().map(Grant::to_string).chain(user.acls.clone()).chain(none) {
            table.push([user.name.clone(), password.to_owned(), grant]);
        }
    }
    table.text()
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;

    #[derive(Parser)]
    struct Line {
        #[command(flatten)]
        kafka: KafkaArgs,
    }

    fn parse(line: &str) -> Result<UserCommand, clap::Error> {
        let line = format!("kafka user {line} --token-file t");
        let KafkaCommand::User(command) = Line::try_parse_from(line.split(' '))?.kafka.command;
        Ok(command)
    }

    #[test]
    fn a_grant_has_exactly_one_prefix() {
        for (line, expected) in [
            ("grant ann write --topics a.", "write on topics that begin with \"a.\""),
            ("grant --groups= ann read", "read on all groups"),
            ("grant ann admin --topics=", "admin on all topics"),
        ] {
            let UserCommand::Grant(args) = parse(line).unwrap() else { panic!("{line}") };
            assert_eq!(
                (args.target.name.as_str(), args.grant().to_string()),
                ("ann", expected.into())
            );
        }
        for line in
            ["grant ann read", "revoke ann read --topics a --groups b", "grant ann all --topics a"]
        {
            assert!(parse(line).is_err(), "{line}");
        }
    }

    #[test]
    fn a_password_is_either_set_or_removed() {
        assert!(parse("set ann --password-file -").is_ok() && parse("set ann").is_ok());
        assert!(parse("set ann --password-file - --remove-password").is_err());
    }

    #[test]
    fn a_name_stays_one_segment_of_the_path() {
        assert_eq!(percent_encoded("ann.b@c-d_e"), "ann.b@c-d_e");
        assert_eq!(percent_encoded("a/b?c %ü\n"), "a%2Fb%3Fc%20%25%C3%BC%0A");
    }

    #[test]
    fn every_user_has_a_row_and_so_has_every_grant() {
        let all = |scope| json!({ "scope": scope, "prefix": "", "right": "read" });
        let users = json!([
            { "name": "ann", "has_password": true, "grants": [all("topics"), all("groups")] },
            { "name": "bob", "has_password": false, "grants": [] },
        ]);
        let users: Vec<UserView> = serde_json::from_value(users).unwrap();
        let expected = "user  password  grant\nann   yes       read on all topics\n\
                        ann   yes       read on all groups\nbob   no        none\n";
        assert_eq!(table(&users), expected);
    }
}
