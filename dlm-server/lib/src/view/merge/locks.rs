//! Merges several servers' sorted lock lists. While a slot moves, two servers may list the same resource; the entry
//! with the later epoch is then the current one.

use std::collections::VecDeque;

use glockwork_proto::wire;

/// A merge in progress. It keeps one page of each list in memory; [`wants`](Self::wants) returns the list to read next.
#[derive(Debug)]
pub struct LocksMerge {
    sources: Vec<Source>,
    /// The key and source of the last resource returned. More parts of that resource may follow.
    last: Option<(Key, usize)>,
}

#[derive(Debug, Default)]
struct Source {
    read: VecDeque<wire::LockedResource>,
    ended: bool,
}

/// The lockspace name and the resource name.
type Key = (String, Vec<u8>);

/// Returns the sort key, which matches the servers' order: by lockspace, then shorter names first. For equal names the
/// latest epoch comes first, and `take` drops the other servers' entries.
fn order(resource: &wire::LockedResource) -> impl Ord {
    let name = &resource.name[..];
    (
        &resource.lockspace,
        name.len(),
        name,
        std::cmp::Reverse(resource.epoch),
    )
}

impl LocksMerge {
    /// Creates a merge of `sources` lists.
    #[must_use]
    pub fn new(sources: usize) -> Self {
        Self {
            sources: (0..sources).map(|_| Source::default()).collect(),
            last: None,
        }
    }

    /// Returns the list whose next page is needed before the merge can continue.
    #[must_use]
    pub fn wants(&self) -> Option<usize> {
        let mut sources = self.sources.iter();
        sources.position(|source| source.read.is_empty() && !source.ended)
    }

    /// Adds the next page of a list.
    pub fn page(&mut self, source: usize, resources: Vec<wire::LockedResource>) {
        if let Some(source) = self.sources.get_mut(source) {
            source.read.extend(resources);
        }
    }

    /// Marks a list as ended: it has no more pages, or its server has stopped responding.
    pub fn end(&mut self, source: usize) {
        if let Some(source) = self.sources.get_mut(source) {
            source.ended = true;
        }
    }

    /// Returns the next resource, or the next part of one. Returns `None` if a page is needed first, or at the end.
    pub fn take(&mut self) -> Option<wire::LockedResource> {
        loop {
            if self.wants().is_some() {
                return None;
            }
            let heads = self.sources.iter().enumerate();
            let heads = heads.filter_map(|(at, source)| Some((at, source.read.front()?)));
            let (at, _) = heads.min_by_key(|&(at, head)| (order(head), at))?;
            let resource = self.sources[at].read.pop_front()?;
            let key = (resource.lockspace.clone(), resource.name.to_vec());
            match &self.last {
                Some((last, of)) if *last == key && *of != at => {}
                _ => {
                    self.last = Some((key, at));
                    return Some(resource);
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn resource(name: &str, server: u64, epoch: u32, lock: u64) -> wire::LockedResource {
        let lock = wire::LockedLock {
            lock,
            ..wire::LockedLock::default()
        };
        wire::LockedResource {
            lockspace: "volume".into(),
            name: name.to_owned().into(),
            locks: vec![lock],
            server,
            epoch,
            ..wire::LockedResource::default()
        }
    }

    fn listed(merge: &mut LocksMerge) -> Vec<(String, u64, u64)> {
        let all = std::iter::from_fn(|| merge.take());
        all.map(|one| {
            let name = String::from_utf8_lossy(&one.name).into_owned();
            (name, one.server, one.locks[0].lock)
        })
        .collect()
    }

    fn owned_list(list: &[(&str, u64, u64)]) -> Vec<(String, u64, u64)> {
        let owned = |&(name, server, lock): &(&str, u64, u64)| (name.to_owned(), server, lock);
        list.iter().map(owned).collect()
    }

    #[test]
    fn the_merge_is_sorted_across_page_boundaries() {
        let mut merge = LocksMerge::new(3);
        assert_eq!(merge.wants(), Some(0));
        merge.page(0, vec![resource("a", 1, 1, 1), resource("d", 1, 1, 2)]);
        assert_eq!(merge.wants(), Some(1));
        merge.end(1);
        merge.page(2, vec![resource("b", 3, 1, 3)]);
        // The merge stops after "b" until it has the next page of that list.
        assert_eq!(listed(&mut merge), owned_list(&[("a", 1, 1), ("b", 3, 3)]));
        assert_eq!(merge.wants(), Some(2));
        merge.page(2, vec![resource("c", 3, 1, 4)]);
        assert_eq!(listed(&mut merge), owned_list(&[("c", 3, 4)]));
        merge.end(2);
        assert_eq!(listed(&mut merge), owned_list(&[("d", 1, 2)]));
        merge.end(0);
        assert_eq!((merge.wants(), merge.take()), (None, None));
    }

    #[test]
    fn a_resource_listed_twice_keeps_all_parts_from_the_later_epoch() {
        let mut merge = LocksMerge::new(2);
        let early = [resource("a", 1, 4, 1), resource("a", 1, 4, 2)];
        merge.page(0, [&early[..], &[resource("b", 1, 1, 3)]].concat());
        merge.page(1, vec![resource("a", 2, 5, 4)]);
        assert_eq!(listed(&mut merge), owned_list(&[("a", 2, 4)]));
        merge.page(1, vec![resource("a", 2, 5, 5), resource("c", 2, 1, 6)]);
        merge.end(1);
        assert_eq!(listed(&mut merge), owned_list(&[("a", 2, 5), ("b", 1, 3)]));
        merge.end(0);
        assert_eq!(listed(&mut merge), owned_list(&[("c", 2, 6)]));
    }
}
