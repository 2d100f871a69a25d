//! Models what Kafka does for one transactional ID. `tests/fidelity/broker.rs` compares it with Apache Kafka.

/// Identifies a producer. Only the latest one may write.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ProducerEpoch(u64);

#[derive(Debug, PartialEq, Eq)]
pub struct Fenced;

pub struct Broker<R> {
    epoch: ProducerEpoch,
    /// The records of the open transaction, which a `read_committed` consumer does not see.
    open: Vec<R>,
}

impl<R> Default for Broker<R> {
    fn default() -> Broker<R> {
        Broker {
            epoch: ProducerEpoch::default(),
            open: Vec::new(),
        }
    }
}

impl<R> Broker<R> {
    /// Aborts the open transaction, and fences all earlier producers.
    pub fn init(&mut self) -> ProducerEpoch {
        self.open.clear();
        self.epoch.0 += 1;
        self.epoch
    }

    pub fn produce(&mut self, epoch: ProducerEpoch, record: R) -> Result<(), Fenced> {
        self.check(epoch)?;
        self.open.push(record);
        Ok(())
    }

    /// Returns the records that become visible.
    pub fn commit(&mut self, epoch: ProducerEpoch) -> Result<Vec<R>, Fenced> {
        self.check(epoch)?;
        Ok(std::mem::take(&mut self.open))
    }

    /// Lets `transaction.timeout.ms` pass.
    pub fn time_out(&mut self) {
        if !self.open.is_empty() {
            self.init();
        }
    }

    fn check(&self, epoch: ProducerEpoch) -> Result<(), Fenced> {
        if epoch == self.epoch {
            Ok(())
        } else {
            Err(Fenced)
        }
    }
}
