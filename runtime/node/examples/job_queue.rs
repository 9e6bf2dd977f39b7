//! A replicated job queue: typed commands, a leader's duty, a feed, and a fault test.
//!
//! `cargo run -p polyraft --example job_queue`

use std::ops::Bound::Unbounded;
use std::time::Duration;

use polyraft::typed::{Format, Json, Machine, Typed};
use polyraft::{ApplyContext, ApplyError, GroupHandle, LocalCluster, LogIndex, State};

type Result<T, E = ApplyError> = std::result::Result<T, E>;
type Outcome = Result<(), Box<dyn std::error::Error>>;

#[derive(serde::Serialize, serde::Deserialize)]
enum Command {
    Add(String),
    /// Hands the oldest job to the workers, which follow the feed.
    Dispatch,
}

/// Jobs are rows under their position in the log.
struct Queue;

impl Machine for Queue {
    type Format = Json;
    type Command = Command;
    type Output = ();
    type Query = ();
    /// The key and the text of the oldest job.
    type Answer = Option<(Vec<u8>, String)>;

    fn apply(&mut self, state: &mut dyn State, at: &ApplyContext, command: Command) -> Result<()> {
        match command {
            Command::Add(job) => {
                let key = format!("{:020}/{:05}", at.index.get(), at.sub_index);
                state.put(key.as_bytes(), Json::encode(&job)?)?;
            }
            Command::Dispatch => {
                let (key, job) =
                    self.query(state, ())?.ok_or(ApplyError::reject("no job waits"))?;
                state.delete(&key)?;
                state.emit(job.into())?;
            }
        }
        Ok(())
    }

    fn query(&self, state: &dyn State, (): ()) -> Result<Self::Answer> {
        let mut oldest = None;
        state.scan(Unbounded, Unbounded, false, &mut |key, job| {
            oldest = Some(Json::decode(job).map(|job| (key.to_vec(), job)));
            false
        })?;
        oldest.transpose()
    }
}

/// Dispatches up to 50 jobs a second. Only the leader does it, so the rate holds for the cluster.
async fn dispatch(group: &GroupHandle) {
    let queue = group.typed::<Queue>();
    loop {
        tokio::time::sleep(Duration::from_millis(20)).await;
        if let Ok(Some(_)) = queue.read(&()).await
            && let Err(error) = queue.propose(&Command::Dispatch).await
        {
            eprintln!("not dispatched: {error}");
        }
    }
}

/// Adds jobs, and checks that a worker gets each once and in order.
async fn add_and_work(group: &GroupHandle) -> Outcome {
    let jobs: Vec<_> = (0..20).map(|number| format!("job {number}")).collect();
    for job in &jobs {
        group.typed::<Queue>().propose(&Command::Add(job.clone())).await?;
    }
    let (mut feed, mut done) = (group.feed(LogIndex::ZERO), Vec::new());
    while done.len() < jobs.len() {
        done.extend(feed.next().await?.changes);
    }
    assert_eq!(done, jobs);
    Ok(())
}

#[tokio::main]
async fn main() -> Outcome {
    let cluster = LocalCluster::start(3, || Typed(Queue)).await?;
    for node in cluster.nodes() {
        let group = node.ensure_group("jobs").await?;
        tokio::spawn(async move {
            while let Some(leader) = group.lead().await {
                leader.run(dispatch(leader.group())).await;
            }
        });
    }
    add_and_work(&cluster.node(2).ensure_group("jobs").await?).await?;
    println!("20 jobs were dispatched once each, in order");
    Ok(())
}

#[test]
fn no_job_is_lost_or_doubled_under_faults() {
    polyraft::testing::Simulation::new(|| Typed(Queue)).seeds(0..5).run(async |group| {
        let dispatcher = group.clone();
        tokio::spawn(async move { dispatch(&dispatcher).await });
        add_and_work(&group).await
    });
}
