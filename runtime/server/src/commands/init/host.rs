//! The machine of one node.

use std::fmt;
use std::net::IpAddr;

/// A DNS name in lower case, or an IP address. It needs no quotes in a file or a command.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Host {
    Name(String),
    Address(IpAddr),
}

impl Host {
    pub fn parse(text: &str) -> Result<Self, String> {
        let text = text.trim();
        let is_label = |label: &str| {
            (1..=63).contains(&label.len())
                && label.chars().all(|c| c.is_ascii_alphanumeric() || c == '-')
                && !label.starts_with('-')
                && !label.ends_with('-')
        };
        let name = text.strip_suffix('.').unwrap_or(text);
        let ends_in_number =
            name.rsplit('.').next().is_some_and(|it| it.bytes().all(|b| b.is_ascii_digit()));
        match text.trim_matches(['[', ']']).parse::<IpAddr>() {
            Ok(address) if !address.is_unspecified() => Ok(Self::Address(address)),
            Err(_) if name.len() <= 253 && name.split('.').all(is_label) && !ends_in_number => {
                Ok(Self::Name(name.to_ascii_lowercase()))
            }
            _ => Err(format!(
                "{text:?}: expected one machine's DNS name or IP address, without a port or a scheme"
            )),
        }
    }

    /// Whether only its own machine reaches it.
    pub fn is_loopback(&self) -> bool {
        match self {
            Self::Name(name) => name == "localhost",
            Self::Address(address) => address.is_loopback(),
        }
    }

    /// `host:port`.
    pub fn at(&self, port: u16) -> String {
        match self {
            Self::Address(IpAddr::V6(address)) => format!("[{address}]:{port}"),
            _ => format!("{self}:{port}"),
        }
    }

    /// Where its node listens: on all addresses, since others may know the machine by one that it does not have. Nodes on
    /// loopback addresses share a machine.
    pub fn listen(&self, port: u16) -> String {
        match self {
            Self::Address(address) if address.is_loopback() => self.at(port),
            _ => format!(":{port}"),
        }
    }

    /// What its certificate is for. Commands on the machine itself use `localhost`.
    pub fn certified_names(&self) -> Vec<String> {
        let mut names = vec![self.to_string(), "localhost".to_owned()];
        names.dedup();
        names
    }
}

impl fmt::Display for Host {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Name(name) => name.fmt(formatter),
            Self::Address(address) => address.fmt(formatter),
        }
    }
}
