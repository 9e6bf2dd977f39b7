//! Runs: the items of a long answer, kept slice by slice until all are there.
//!
//! A vector that grows moves all its items at once. With half a million that stops a thread for requests for 10 ms.

use polyraft_service::process::request_threads::yield_to_others;

/// Lists that follow each other.
pub(crate) struct Runs<T>(Vec<Vec<T>>);

impl<T> Runs<T> {
    pub fn new(first: Vec<T>) -> Self {
        Self(vec![first])
    }

    pub fn push(&mut self, run: Vec<T>) {
        self.0.extend((!run.is_empty()).then_some(run));
    }

    /// All items in one list. Other tasks run between two runs.
    pub async fn joined(mut self) -> Vec<T> {
        if self.0.len() == 1 {
            return self.0.remove(0);
        }
        let mut all = Vec::with_capacity(self.0.iter().map(Vec::len).sum());
        for run in self.0 {
            all.extend(run);
            yield_to_others().await;
        }
        all
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn runs_are_joined_in_order_while_other_tasks_go_on() {
        let (mut runs, other) = (Runs::new(vec![1, 2]), tokio::spawn(async {}));
        [vec![], vec![3], vec![4, 5]].into_iter().for_each(|run| runs.push(run));
        assert_eq!(runs.joined().await, [1, 2, 3, 4, 5]);
        assert!(other.is_finished());
    }
}
