//! A hash table in a file, with linear probing. Its caller holds the lock.

use crate::row::FileKey;
use borsh::{BorshDeserialize, BorshSerialize};
use std::{fs::File, io, os::unix::fs::FileExt as _};

const SLOT_BYTES: usize = 128;
const CAPACITY_MIN: u64 = 1 << 10;

/// How many slots one read gets.
const RUN: u64 = 4;

/// It holds an `Option` of a key and a value, so zeros are vacant.
type Slot = [u8; SLOT_BYTES];

/// Where the slots lie in their file, and how many are taken.
#[derive(BorshDeserialize, BorshSerialize, Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) struct Slots {
    offset: u64,
    capacity: u64,
    count: u64,
}

fn key_in(slot: &Slot) -> io::Result<Option<FileKey>> {
    Option::deserialize(&mut &slot[..])
}

impl Slots {
    /// Creates an empty table at the end of a file.
    pub(crate) fn create(file: &File) -> io::Result<Self> {
        let slots = Self { offset: file.metadata()?.len(), capacity: CAPACITY_MIN, count: 0 };
        file.set_len(slots.position(slots.capacity)).and(Ok(slots))
    }

    fn position(&self, index: u64) -> u64 {
        self.offset + index * SLOT_BYTES as u64
    }

    fn read(&self, file: &File, first: u64, slots: &mut [Slot]) -> io::Result<()> {
        file.read_exact_at(slots.as_flattened_mut(), self.position(first))
    }

    /// Returns the index of a key and its slot, or else the index at which it belongs.
    fn probe(&self, file: &File, key: FileKey) -> io::Result<(u64, Option<Slot>)> {
        let mut first = key.spread() % self.capacity;
        let mut run = [[0; SLOT_BYTES]; RUN as usize];
        for _ in 0..self.capacity {
            let length = RUN.min(self.capacity - first);
            self.read(file, first, &mut run[..length as usize])?;
            for (index, slot) in (first..first + length).zip(&run) {
                match key_in(slot)? {
                    None => return Ok((index, None)),
                    Some(found) if found == key => return Ok((index, Some(*slot))),
                    Some(_other) => {}
                }
            }
            first = (first + length) % self.capacity;
        }
        Err(io::ErrorKind::InvalidData.into())
    }

    pub(crate) fn get<T: BorshDeserialize>(
        &self,
        file: &File,
        key: FileKey,
    ) -> io::Result<Option<T>> {
        let Some(slot) = self.probe(file, key)?.1 else { return Ok(None) };
        Ok(Option::<(FileKey, T)>::deserialize(&mut &slot[..])?.map(|(_key, value)| value))
    }

    pub(crate) fn put(
        &mut self,
        file: &File,
        key: FileKey,
        value: &impl BorshSerialize,
    ) -> io::Result<()> {
        self.reserve(file, 1)?;
        let (index, former) = self.probe(file, key)?;
        let mut slot = [0; SLOT_BYTES];
        Some((key, value)).serialize(&mut &mut slot[..])?;
        file.write_all_at(&slot, self.position(index))?;
        self.count += u64::from(former.is_none());
        Ok(())
    }

    /// Removes an entry, and moves those forward that a probe would no longer find.
    pub(crate) fn remove(&mut self, file: &File, key: FileKey) -> io::Result<()> {
        let (mut hole, Some(_slot)) = self.probe(file, key)? else { return Ok(()) };
        let distance = |from: u64, to: u64| (to + self.capacity - from) % self.capacity;
        let mut next = [[0; SLOT_BYTES]];
        for index in (hole + 1..hole + self.capacity).map(|index| index % self.capacity) {
            self.read(file, index, &mut next)?;
            let Some(later) = key_in(&next[0])? else { break };
            if distance(later.spread() % self.capacity, index) >= distance(hole, index) {
                file.write_all_at(&next[0], self.position(hole))?;
                hole = index;
            }
        }
        self.count -= 1;
        file.write_all_at(&[0; SLOT_BYTES], self.position(hole))
    }

    fn read_all(&self, file: &File) -> io::Result<Vec<Slot>> {
        let mut all = vec![[0; SLOT_BYTES]; self.capacity as usize];
        self.read(file, 0, &mut all).and(Ok(all))
    }

    pub(crate) fn keys(&self, file: &File) -> io::Result<Vec<FileKey>> {
        self.read_all(file)?.iter().filter_map(|slot| key_in(slot).transpose()).collect()
    }

    /// Makes room for so many further entries. The old slots stay whole, in case this is cut short.
    pub(crate) fn reserve(&mut self, file: &File, further: u64) -> io::Result<()> {
        let capacity = (2 * (self.count + further)).next_power_of_two();
        if capacity <= self.capacity {
            return Ok(());
        }
        let mut all = vec![[0; SLOT_BYTES]; capacity as usize];
        for slot in self.read_all(file)? {
            let Some(key) = key_in(&slot)? else { continue };
            let mut index = key.spread() % capacity;
            while key_in(&all[index as usize])?.is_some() {
                index = (index + 1) % capacity;
            }
            all[index as usize] = slot;
        }
        let offset = self.position(self.capacity);
        file.write_all_at(all.as_flattened(), offset)?;
        *self = Self { offset, capacity, ..*self };
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::row::Nanos;
    use proptest::prelude::*;
    use std::collections::HashMap;

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(16))]
        #[test]
        fn it_is_a_map_however_it_grows_and_shrinks(
            steps in prop::collection::vec(
                (0..1_500_u64, prop::option::weighted(0.7, any::<u64>())),
                4_000,
            ),
        ) {
            let file = tempfile::tempfile().unwrap();
            let mut slots = Slots::create(&file).unwrap();
            let mut model = HashMap::new();
            let key_of = |inode| FileKey { device: 1, inode, birth: Nanos(0) };
            for (inode, value) in steps {
                let key = key_of(inode);
                prop_assert_eq!(slots.get(&file, key).unwrap(), model.remove(&inode));
                match value {
                    Some(value) => slots.put(&file, key, &value).unwrap(),
                    None => slots.remove(&file, key).unwrap(),
                }
                model.extend(value.map(|value| (inode, value)));
            }
            prop_assert!(slots.capacity > CAPACITY_MIN);
            prop_assert_eq!(slots.keys(&file).unwrap().len(), model.len());
            for (inode, value) in model {
                prop_assert_eq!(slots.get(&file, key_of(inode)).unwrap(), Some(value));
            }
        }
    }
}
