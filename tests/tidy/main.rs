//! Checks of the repository: code conventions, documentation and the gate itself.

mod checkout;
mod conventions;
mod doc_examples;
mod gate;
mod imports;
mod links;
mod scripts;
mod workspace;
