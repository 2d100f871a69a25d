//! Implements `kingbus changes`, which prints the output of `GET /v1/changes`.

use clap::Args;

use super::client::encoded;
use super::node_args::NodeArgs;

/// Which changes.
#[derive(Debug, Args)]
pub(super) struct ChangesArgs {
    #[command(flatten)]
    node: NodeArgs,
    /// Start after an SCN, GTID or GTID set, or at a time, FILE:OFFSET, earliest or latest [default: latest]
    #[arg(long, value_name = "POSITION")]
    after: Option<String>,
    /// Start after this consumer's stored position
    #[arg(long, value_name = "NAME", conflicts_with = "after")]
    consumer: Option<String>,
    /// Stop after an SCN or GTID, before a time or FILE:OFFSET, or at latest [default: never]
    #[arg(long, value_name = "POSITION")]
    until: Option<String>,
    /// Tables, such as 'shop.*,!shop.log' [default: all]
    #[arg(long, value_name = "PATTERNS")]
    tables: Option<String>,
    /// Output format: kingbus, debezium or maxwell [default: kingbus]
    #[arg(long, value_name = "NAME")]
    format: Option<String>,
    /// Emit an error line for an event that cannot be decoded, instead of stopping
    #[arg(long)]
    skip_errors: bool,
}

impl ChangesArgs {
    pub(super) fn run(&self) -> Result<(), String> {
        let errors = self.skip_errors.then(|| "skip".to_owned());
        let given = [
            ("after", &self.after),
            ("consumer", &self.consumer),
            ("until", &self.until),
            ("tables", &self.tables),
            ("errors", &errors),
            ("format", &self.format),
        ];
        let given = given.into_iter().filter_map(|(name, value)| {
            let value = encoded(value.as_ref()?);
            Some(format!("{name}={value}"))
        });
        let path = format!("/v1/changes?{}", given.collect::<Vec<_>>().join("&"));
        let client = self.node.client()?;
        client.follow(&path, &mut std::io::stdout().lock())
    }
}
