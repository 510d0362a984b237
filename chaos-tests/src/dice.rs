//! All random numbers of a simulation. Each part has its own generator. If one part draws more numbers than before, the
//! other parts still get the same ones.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

/// Clones share the same generator.
#[derive(Clone)]
pub struct Dice(Arc<Mutex<Rolling>>);

struct Rolling {
    random: StdRng,
    rolls: u64,
}

impl Dice {
    /// The same seed and purpose always give the same numbers.
    pub fn new(seed: u64, purpose: &str) -> Dice {
        // FNV-1a hash. It only distinguishes the purposes.
        let mixed = purpose.bytes().fold(seed ^ 0xcbf2_9ce4_8422_2325, |hash, byte| {
            (hash ^ u64::from(byte)).wrapping_mul(0x0000_0100_0000_01b3)
        });
        Dice(Arc::new(Mutex::new(Rolling { random: StdRng::seed_from_u64(mixed), rolls: 0 })))
    }

    /// A number from 0 to `sides` - 1.
    pub fn roll(&self, sides: u64) -> u64 {
        self.0.lock().next().random_range(0..sides.max(1))
    }

    pub fn per_mille(&self, chance: u64) -> bool {
        self.roll(1000) < chance
    }

    /// A random element. `None` if there are none.
    pub fn pick<'a, T>(&self, of: &'a [T]) -> Option<&'a T> {
        of.get(self.roll(of.len() as u64) as usize)
    }

    /// A random selection of about half of the elements.
    pub fn some<T: Copy>(&self, of: &[T]) -> Vec<T> {
        of.iter().copied().filter(|_| self.per_mille(500)).collect()
    }

    /// A random duration from `least` to `most` milliseconds, both inclusive.
    pub fn millis(&self, least: u64, most: u64) -> Duration {
        Duration::from_millis(self.0.lock().next().random_range(least..=most))
    }

    pub fn bits(&self) -> u64 {
        self.0.lock().next().random()
    }

    /// How many numbers were drawn.
    pub fn rolls(&self) -> u64 {
        self.0.lock().rolls
    }
}

impl Rolling {
    fn next(&mut self) -> &mut StdRng {
        self.rolls += 1;
        &mut self.random
    }
}
