//! Exists because a package needs a target. Its manifest says what the package is for.

fn main() {}
