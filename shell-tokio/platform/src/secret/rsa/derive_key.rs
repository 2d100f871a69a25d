//! Derives an RSA key from a seed, so that all nodes have the same key without exchanging it.
//!
//! aws-lc generates keys only from the system's randomness, so the primes are searched here. Clients
//! store the public key: the order in which candidates are tried must never change.

use aws_lc_rs::encoding::AsDer;
use aws_lc_rs::rsa::{KeyPair, KeyPairComponents, PrivateDecryptingKey, PublicKeyComponents};
use num_bigint::BigUint;
use sha2::{Digest, Sha256};
use zeroize::Zeroizing;

/// Size of each prime. The key has 2048 bits, like those that MySQL generates.
const PRIME_BYTES: usize = 128;

const PUBLIC_EXPONENT: u32 = 65_537;

/// A candidate is advanced until none of these divides it. They are also the Miller-Rabin bases,
/// which is enough because candidates are random and not chosen by an adversary.
const SMALL_PRIMES: [u32; 15] = [3, 5, 7, 11, 13, 17, 19, 23, 29, 31, 37, 41, 43, 47, 53];

/// Bound of trial division, which rejects many candidates faster than Miller-Rabin.
const TRIAL_DIVISOR_MAX: u32 = 4_000;

/// Returns the key of this seed, which must be secret and not used for anything else.
pub(super) fn from_seed(seed: [u8; 32]) -> PrivateDecryptingKey {
    let mut candidates = Candidates { seed, counter: 0 };
    let components = loop {
        let (p, q) = (candidates.next_prime(), candidates.next_prime());
        if let Some(components) = components(&p, &q) {
            break components;
        }
    };
    let pair = KeyPair::from_components(&components).expect("the components are consistent");
    let pkcs8 = pair.as_der().expect("a valid key is encodable");
    PrivateDecryptingKey::from_pkcs8(pkcs8.as_ref()).expect("aws-lc reads its own encoding")
}

/// Computes the numbers of a private key (RFC 8017, 3.2), if these primes make one.
fn components(p: &BigUint, q: &BigUint) -> Option<KeyPairComponents<Vec<u8>, Zeroizing<Vec<u8>>>> {
    let secret = |number: &BigUint| Zeroizing::new(number.to_bytes_be());
    let e = BigUint::from(PUBLIC_EXPONENT);
    let d = e.modinv(&((p - 1_u32) * (q - 1_u32)))?;
    Some(KeyPairComponents {
        public_key: PublicKeyComponents {
            n: (p * q).to_bytes_be(),
            e: e.to_bytes_be(),
        },
        d: secret(&d),
        p: secret(p),
        q: secret(q),
        dP: secret(&(&d % (p - 1_u32))),
        dQ: secret(&(&d % (q - 1_u32))),
        qInv: secret(&q.modinv(p)?),
    })
}

/// An endless sequence of prime candidates, made from SHA-256 of the seed and a counter.
struct Candidates {
    seed: [u8; 32],
    counter: u64,
}

impl Candidates {
    fn next_prime(&mut self) -> BigUint {
        loop {
            let candidate = self.next();
            if candidate.bits() == 8 * PRIME_BYTES as u64 && is_prime(&candidate) {
                return candidate;
            }
        }
    }

    fn next(&mut self) -> BigUint {
        let mut bytes = Zeroizing::new([0; PRIME_BYTES]);
        for part in bytes.chunks_mut(32) {
            let block = Sha256::new()
                .chain_update(self.seed)
                .chain_update(self.counter.to_le_bytes());
            part.copy_from_slice(&block.finalize());
            self.counter += 1;
        }
        // With the two top bits set, the product of two primes has the full length.
        bytes[0] |= 0xc0;
        bytes[PRIME_BYTES - 1] |= 1;
        let mut candidate = BigUint::from_bytes_be(&*bytes);
        while SMALL_PRIMES.iter().any(|prime| divides(*prime, &candidate)) {
            candidate += 2_u32;
        }
        candidate
    }
}

/// Tests a large odd number by trial division and Miller-Rabin.
fn is_prime(n: &BigUint) -> bool {
    let mut divisors = (3..TRIAL_DIVISOR_MAX).step_by(2);
    if divisors.any(|divisor| divides(divisor, n)) {
        return false;
    }
    let minus_one = n - 1_u32;
    let twos = minus_one.trailing_zeros().expect("the number is above 1");
    let odd = &minus_one >> twos;
    SMALL_PRIMES.iter().all(|base| {
        let first = BigUint::from(*base).modpow(&odd, n);
        let is_one = first == BigUint::from(1_u32);
        let squares = std::iter::successors(Some(first), |x| Some(x * x % n));
        is_one || squares.take(twos as usize).any(|x| x == minus_one)
    })
}

fn divides(divisor: u32, n: &BigUint) -> bool {
    n % divisor == BigUint::ZERO
}
