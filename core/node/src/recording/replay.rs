//! Replays a recording on a new node and detects divergence.

use std::fmt;

use super::{Begin, Part, RecordedInput, Recorder, State};
use crate::Node;
use crate::io::Input;

/// Maximum characters of an input shown in a difference.
const INPUT_CHARS_MAX: usize = 400;

/// A node that is fed the recorded inputs.
pub struct Replay {
    node: Node,
    recorder: Recorder,
    inputs: u64,
    ticks: u64,
    last: Option<Input>,
    /// The input count at which the states last matched.
    agreed: u64,
}

/// The first point at which a replay diverges from its recording.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Difference {
    /// Number of inputs processed.
    pub inputs: u64,
    /// The input count at which the states last matched.
    pub agreed: u64,
    /// The quantity that differs.
    pub what: &'static str,
    /// The last input processed.
    pub input: String,
}

impl fmt::Display for Difference {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (inputs, agreed, what) = (self.inputs, self.agreed, self.what);
        write!(
            f,
            "the {what} differ after input {inputs}; they last matched after input {agreed}. Input \
             {inputs} was: {}",
            self.input
        )
    }
}

impl Replay {
    /// Creates the node in its recorded initial state.
    pub fn begin(begin: Begin) -> Replay {
        let (mut recorder, _) = Recorder::begin(&begin.config, &begin.recovered);
        let mut node = Node::new(begin.config, begin.recovered);
        drain(&mut node, &mut recorder);
        Replay {
            node,
            recorder,
            inputs: 0,
            ticks: 0,
            last: None,
            agreed: 0,
        }
    }

    /// Replays one frame. `Begin` and `End` have no effect.
    pub fn take(&mut self, part: Part) -> Result<(), Box<Difference>> {
        match part {
            Part::Begin(_) | Part::End => Ok(()),
            Part::Input(told) => self.input(*told),
            Part::State(recorded) => self.compare(recorded),
        }
    }

    fn input(&mut self, told: RecordedInput) -> Result<(), Box<Difference>> {
        let effects = self.recorder.effects();
        self.same(effects == told.effects, "effects")?;
        self.inputs += 1;
        self.ticks += u64::from(matches!(told.input, Input::Tick));
        self.last = Some(told.input.clone());
        self.recorder.count();
        self.node.step(told.input);
        drain(&mut self.node, &mut self.recorder);
        Ok(())
    }

    fn compare(&mut self, recorded: State) -> Result<(), Box<Difference>> {
        let State {
            inputs,
            effects,
            node,
        } = self.state();
        self.same(inputs == recorded.inputs, "input counts")?;
        self.same(effects == recorded.effects, "effects")?;
        self.same(node == recorded.node, "states")?;
        self.agreed = self.inputs;
        Ok(())
    }

    fn same(&self, same: bool, what: &'static str) -> Result<(), Box<Difference>> {
        if same {
            return Ok(());
        }
        let input = self.last.as_ref().map_or_else(String::new, |input| {
            let text = format!("{input:?}");
            text.chars().take(INPUT_CHARS_MAX).collect()
        });
        Err(Box::new(Difference {
            inputs: self.inputs,
            agreed: self.agreed,
            what,
            input,
        }))
    }

    /// Returns the number of inputs so far.
    pub fn inputs(&self) -> u64 {
        self.inputs
    }

    /// Returns how many of those were ticks.
    pub fn ticks(&self) -> u64 {
        self.ticks
    }

    /// Returns the current state fingerprint.
    pub fn state(&self) -> State {
        self.recorder.state(&self.node)
    }
}

/// Drains all effects, as a shell does before the next input.
fn drain(node: &mut Node, recorder: &mut Recorder) {
    while let Some(effect) = node.poll() {
        recorder.effect(&effect);
    }
}
