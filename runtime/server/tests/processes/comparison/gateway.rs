//! Calls through a server's JSON gateway, and their answers without what differs between any two clusters.

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use polyraft_server::messages::DESCRIPTORS;
use prost::Message;
use prost_reflect::{DescriptorPool, DynamicMessage};
use serde_json::{Value, json};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tonic::{Code, Status};

use super::asks::Ask;
use crate::process::POLL;

/// One user at one server.
pub struct Gateway {
    pub port: u16,
    pub token: Option<String>,
}

impl Gateway {
    pub async fn ask(&self, ask: Ask) -> Result<String, Status> {
        let answers = match ask {
            Ask::AsJson(ask) => {
                let (call, body) = match *ask {
                    Ask::Range(request) => ("kv/range", as_json("RangeRequest", &request)),
                    Ask::Put(request) => ("kv/put", as_json("PutRequest", &request)),
                    Ask::Delete(request) => {
                        ("kv/deleterange", as_json("DeleteRangeRequest", &request))
                    }
                    Ask::Txn(request) => ("kv/txn", as_json("TxnRequest", &request)),
                    other => unreachable!("no call about keys: {other:?}"),
                };
                vec![self.post(call, body).await?]
            }
            Ask::Guarded(call, body) => match self.post(call, body.parse().expect("JSON")).await {
                // The node that is asked may lead or not.
                Err(status)
                    if call.ends_with("leadership")
                        && status.code() == Code::FailedPrecondition =>
                {
                    Vec::new()
                }
                answer => answer.map(|_| Vec::new())?,
            },
            Ask::Lock(leases) => self.lock(leases).await.map_err(as_unknown)?,
            Ask::Elect(lease) => self.elect(lease).await.map_err(as_unknown)?,
            other => unreachable!("no call of the gateway: {other:?}"),
        };
        // In the form in which the comparison looks for revisions.
        Ok(Value::from(answers).to_string().replace("\"revision\":\"", "revision: "))
    }

    async fn lock(&self, leases: [i64; 2]) -> Result<Vec<Value>, Status> {
        let lock = |lease| self.post("lock/lock", json!({ "name": text("l"), "lease": lease }));
        let unlock = |held: &Value| self.post("lock/unlock", json!({ "key": held["key"] }));
        let first = lock(leases[0]).await?;
        let queued = async {
            let queue = json!({ "key": text("l/"), "range_end": text("l0") });
            while self.post("kv/range", queue.clone()).await?["count"] != "2" {
                tokio::time::sleep(POLL).await;
            }
            Ok::<_, Status>(())
        };
        let mut second = std::pin::pin!(lock(leases[1]));
        tokio::select! {
            early = &mut second => return unlock(&first).await.and(early).map(|early| vec![early]),
            queued = queued => queued?,
        }
        let (given_back, second) = tokio::try_join!(unlock(&first), second)?;
        Ok(vec![first, given_back, unlock(&second).await?, second])
    }

    async fn elect(&self, lease: i64) -> Result<Vec<Value>, Status> {
        let (name, value) = (text("e"), text("one"));
        let won = self
            .post("election/campaign", json!({ "name": name, "lease": lease, "value": value }))
            .await?;
        let body = json!({ "name": name, "leader": won["leader"], "value": text("two") });
        let mut answers = vec![won];
        for call in ["proclaim", "leader", "resign", "leader", "proclaim", "resign"] {
            let answer = self.post(&format!("election/{call}"), body.clone()).await;
            answers.push(
                answer.unwrap_or_else(|status| json!([status.code() as i32, status.message()])),
            );
        }
        Ok(answers)
    }

    /// The answer, or the first one of a stream. A refusal's message begins with its HTTP status.
    async fn post(&self, call: &str, body: Value) -> Result<Value, Status> {
        let token = self.token.iter().map(|token| format!("Authorization: {token}\r\n"));
        let (token, body) = (token.collect::<String>(), body.to_string());
        let head = format!(
            "POST /v3/{call} HTTP/1.0\r\nHost: 127.0.0.1\r\n{token}Content-Length: {}",
            body.len()
        );
        let (mut stream, mut answer) =
            (tokio::net::TcpStream::connect(("127.0.0.1", self.port)).await?, String::new());
        stream.write_all(format!("{head}\r\n\r\n{body}").as_bytes()).await?;
        stream.read_to_string(&mut answer).await?;
        let (head, body) = answer.split_once("\r\n\r\n").expect("an answer");
        let mut body: Value = body.lines().next().unwrap_or_default().parse().expect(body);
        let failure = if body["error"].is_object() { &body["error"] } else { &body };
        if let (Some(code), Some(message)) = (failure["code"].as_i64(), failure["message"].as_str())
        {
            return Err(Status::new(
                Code::from(code as i32),
                format!("{} {message}", &head[9..12]),
            ));
        }
        mask(&mut body);
        Ok(body)
    }
}

/// etcd's locks and elections lose the code of a refused user.
fn as_unknown(status: Status) -> Status {
    match status.code() {
        Code::InvalidArgument | Code::PermissionDenied => {
            Status::unknown(format!("500{}", &status.message()[3..]))
        }
        _ => status,
    }
}

fn text(text: &str) -> String {
    BASE64_STANDARD.encode(text)
}

fn as_json(name: &str, request: &impl Message) -> Value {
    let pool = DescriptorPool::decode(DESCRIPTORS).expect("they are valid");
    let kind = pool.get_message_by_name(&format!("etcdserverpb.{name}")).expect("a request");
    let message = DynamicMessage::decode(kind, &request.encode_to_vec()[..]).expect("of this kind");
    serde_json::to_value(&message).expect("it is JSON")
}

fn mask(value: &mut Value) {
    match value {
        Value::Array(items) => items.iter_mut().for_each(mask),
        Value::Object(fields) => {
            // With `keys_only` etcd leaves the lease out.
            if fields.contains_key("mod_revision") && !fields.contains_key("value") {
                fields.remove("lease");
            }
            for (name, value) in fields {
                match name.as_str() {
                    "cluster_id" | "member_id" | "raft_term" => *value = "n".into(),
                    _ => mask(value),
                }
            }
        }
        _ => {}
    }
}
