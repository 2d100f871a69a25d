//! Stores a failover policy's consent to data loss together with its delay.
//!
//! The consent has to be recorded before an upgrade is finalized, and the layouts of version 6 have no field
//! for it. The delay is measured in ticks of 10 ms, so its last digit is free. Release 1.2 reads a delay
//! that is 7 ms longer, and drops the consent when it changes the delay.

use serde::{Deserialize, Serialize};

const ALLOWS_DATA_LOSS: u64 = 7;

#[derive(Clone, Copy, Serialize, Deserialize)]
pub struct Delay(Option<u64>);

impl Delay {
    pub fn new(after_ms: Option<u64>, allows_data_loss: bool) -> Delay {
        Delay(after_ms.map(|ms| match (ms % 10, allows_data_loss) {
            (digit, true) => (ms - digit).min(u64::MAX / 10 * 10 - 10) + ALLOWS_DATA_LOSS,
            (ALLOWS_DATA_LOSS, false) => ms + 1,
            (_, false) => ms,
        }))
    }

    pub fn after_ms(self) -> Option<u64> {
        let marker = u64::from(self.allows_data_loss()) * ALLOWS_DATA_LOSS;
        self.0.map(|ms| ms - marker)
    }

    pub fn allows_data_loss(self) -> bool {
        self.0.is_some_and(|ms| ms % 10 == ALLOWS_DATA_LOSS)
    }
}

#[test]
fn no_delay_is_mistaken_for_consent_or_loses_it() {
    for ms in (1_000..1_020).chain(u64::MAX - 20..=u64::MAX) {
        for allows_data_loss in [false, true] {
            let stored = Delay::new(Some(ms), allows_data_loss);
            assert_eq!(stored.allows_data_loss(), allows_data_loss, "{ms}");
            assert!(stored.after_ms().expect("set").abs_diff(ms) < 20, "{ms}");
        }
    }
    assert_eq!(Delay::new(Some(5_000), false).0, Some(5_000));
    assert_eq!(Delay::new(Some(5_000), true).after_ms(), Some(5_000));
}
