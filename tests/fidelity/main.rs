//! End-to-end tests that compare the simulator with real servers and nodes. They have their own
//! executable, so that the other tests need not wait for the simulator to compile.

mod broker;
mod conformance;
mod recorded;
