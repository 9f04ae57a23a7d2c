//! Damages valid inputs in the same way at every run. The unit tests of each crate's `fuzz` module include this file, so that
//! `make test` tries the entry points of `make fuzz`.

use fastrand::Rng;

/// Calls `decode` with each input, with so many damaged `variants` of it, and with as many random ones.
pub(super) fn run(inputs: impl IntoIterator<Item = Vec<u8>>, variants: u64, decode: fn(&[u8])) {
    for (i, valid) in (0..).zip(inputs) {
        decode(&valid);
        for seed in 0..variants {
            let mut rng = Rng::with_seed(seed + variants * i);
            let mut bytes = valid.clone();
            damage(&mut rng, &mut bytes);
            decode(&bytes);
            bytes.fill_with(|| rng.u8(..));
            decode(&bytes);
        }
    }
}

fn damage(rng: &mut Rng, bytes: &mut Vec<u8>) {
    for _ in 0..=rng.usize(..4) {
        let at = rng.usize(..=bytes.len());
        match rng.u8(..4) {
            0 => bytes.truncate(at),
            1 => bytes.insert(at, rng.u8(..)),
            2 => drop(bytes.drain(at..(at + rng.usize(..20)).min(bytes.len()))),
            _ => bytes.get_mut(at).into_iter().for_each(|byte| *byte = rng.u8(..)),
        }
    }
}
