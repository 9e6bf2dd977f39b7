//! Chunked queue: first in, first out, without a long pause for growth.
//!
//! One buffer would be copied whole when it is full. With the proposals of an overloaded shard that delays its
//! heartbeats (RT-3), and the memory would never be given back.

use std::collections::VecDeque;

use crate::prefetch;

const CHUNK_LEN: usize = 1_024;

#[derive(Debug)]
pub(crate) struct ChunkedQueue<T> {
    /// Empty only if the whole queue is.
    first: VecDeque<T>,
    /// All but the last are full.
    later: VecDeque<VecDeque<T>>,
}

impl<T> ChunkedQueue<T> {
    pub fn new() -> Self {
        Self { first: VecDeque::new(), later: VecDeque::new() }
    }

    pub fn prefetch(&self) {
        prefetch::queue(&self.first);
    }

    pub fn len(&self) -> usize {
        let later = self.later.back().map(|last| (self.later.len() - 1) * CHUNK_LEN + last.len());
        self.first.len() + later.unwrap_or(0)
    }

    pub fn is_empty(&self) -> bool {
        self.first.is_empty()
    }

    pub fn front(&self) -> Option<&T> {
        self.first.front()
    }

    pub fn iter(&self) -> impl Iterator<Item = &T> {
        self.first.iter().chain(self.later.iter().flatten())
    }

    pub fn push_back(&mut self, item: T) {
        if self.later.back().unwrap_or(&self.first).len() == CHUNK_LEN {
            self.later.push_back(VecDeque::with_capacity(CHUNK_LEN));
        }
        self.later.back_mut().unwrap_or(&mut self.first).push_back(item);
    }

    pub fn pop_front(&mut self) -> Option<T> {
        let item = self.first.pop_front();
        if self.first.is_empty()
            && let Some(next) = self.later.pop_front()
        {
            self.first = next;
        }
        item
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn it_behaves_as_one_queue_and_gives_its_memory_back() {
        let (mut queue, mut model, mut items) = (ChunkedQueue::new(), VecDeque::new(), 0..);
        for (pushes, pops) in
            [(3, 5), (1_024, 1), (2, 0), (5_000, 1_024), (1, 4_500), (3_000, 9_000)]
        {
            for item in items.by_ref().take(pushes) {
                queue.push_back(item);
                model.push_back(item);
            }
            assert!(queue.iter().eq(&model));
            for _ in 0..pops {
                assert_eq!((queue.len(), queue.front()), (model.len(), model.front()));
                assert_eq!(queue.pop_front(), model.pop_front());
            }
        }
        assert!(queue.is_empty() && queue.later.is_empty() && queue.first.capacity() <= CHUNK_LEN);
    }
}
