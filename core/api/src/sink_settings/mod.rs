//! Declares each setting of a sink, for the API and the command line.

mod declaration;

use self::Kind::{Bool, Credential, List, Number, Pem, Text};
use self::declaration::sink_settings;
pub use self::declaration::{Destination, Kind, Secrecy, Setting};

sink_settings! {
    /// Tables, such as 'shop.*,!shop.log'.
    tables: String, Text("PATTERNS"), Any, Public, default "all";
    /// Columns to leave out, such as 'shop.users.email'.
    exclude_columns: String, Text("PATTERNS"), Any, Public;
    /// Deliver only these columns, such as 'shop.users.id,shop.users.name'. Other tables are unaffected.
    include_columns: String, Text("PATTERNS"), Any, Public;
    /// Columns to replace by a keyed hash, or by a constant: 'shop.users.email,shop.users.phone=hidden'.
    mask_columns: String, Text("PATTERNS"), Any, Public;
    /// The key of that hash.
    mask_key: String, Credential("mask_columns"), Any, Secret, default "generated";
    /// kingbus, debezium, maxwell or avro.
    format: String, Text("NAME"), Any, Public, default "debezium for Kafka, otherwise kingbus";
    /// Add the Kafka Connect schema to the Debezium format.
    schema: bool, Bool, Any, Public;
    /// DECIMAL in the Debezium format: string, precise or double.
    decimals: String, Text("MODE"), Any, Public, default "string";
    /// Maximum rows per second of a snapshot.
    snapshot_rate: u64, Number("ROWS"), Any, Public, default "0, no limit";
    /// Leave out the shadow tables of pt-online-schema-change, gh-ost and LHM, and treat a cutover as its
    /// ALTER.
    skip_shadow_tables: bool, Bool, Any, Public;
    /// When a table becomes stale: alert, repair, resnapshot or ignore, also by table and reason, as in
    /// 'repair,shop.orders:cascade=ignore'.
    on_stale: String, Text("RULES"), Any, Public, default "repair for a new copy, otherwise alert";
    /// Shortest pause between two automatic snapshots of a table.
    resnapshot_interval: String, Text("DURATION"), Any, Public, default "1m";
    /// Mark the start and the end of each table's snapshot, so that the destination can delete old rows.
    markers: bool, Bool, Any, Public;
    /// Send a status record whenever a table becomes stale or live.
    status_records: bool, Bool, Any, Public;
    /// Also send a status record at this interval, which says how current the copy is.
    heartbeat: String, Text("DURATION"), Any, Public;
    /// When the destination rejects a record: stop or skip.
    on_reject: String, Text("ACTION"), Any, Public, default "stop";
    /// Maximum records in one request or Kafka transaction.
    batch_size: u32, Number("RECORDS"), Any, Public, default "0, as many as fit";
    /// The CA certificates of the destination, in PEM format.
    ssl_ca: String, Pem, Any, Public, default "the system's";
    /// A client certificate, in PEM format.
    ssl_cert: String, Pem, Any, Public;
    /// Its private key.
    ssl_key: String, Pem, Any, Secret;

    /// URL of a webhook. Only its scheme and host are shown.
    url: String, Text("URL"), Webhook, Secret;
    /// The key that signs a webhook's requests.
    secret: String, Credential("url"), Webhook, Secret, default "generated, and shown once";
    /// Headers of a webhook's requests. Only their names are shown.
    headers: Vec<String>, List("NAME:VALUE"), Webhook, Secret;
    /// Time for a webhook to respond.
    timeout: String, Text("DURATION"), Webhook, Public, default "30s";

    /// Kafka brokers.
    kafka: String, Text("HOST:PORT,..."), Kafka, Public;
    /// at-least-once or exactly-once.
    delivery: String, Text("GUARANTEE"), Kafka, Public, default "at-least-once";
    /// How a stale table is repaired: compare reads its topic back and sends the differences, including
    /// deletes; resend sends all rows.
    repair: String, Text("METHOD"), Kafka, Public, default "compare for a new sink without markers";
    /// Compare each table with its topic once in this time.
    verify_interval: String, Text("DURATION"), Kafka, Public, default "never";
    /// Maximum rows per second of a verification.
    verify_rate: u64, Number("ROWS"), Kafka, Public, default "the snapshot rate, or 10000 with an interval";
    /// Use transactions, so that the broker fences earlier producers.
    fencing: bool, Bool, Kafka, Public, default "true";
    /// Start of the transactional ID.
    transactional_id_prefix: String, Text("TEXT"), Kafka, Public, default "kingbus-";
    /// Compacted topic for an exactly-once sink's position.
    position_topic: String, Text("NAME"), Kafka, Public, default "{prefix}-kingbus-position";
    /// Write the keys, values, schemas and headers that Debezium writes by default.
    debezium_compatible: bool, Bool, Kafka, Public;
    /// Debezium's topic.prefix.
    topic_prefix: String, Text("NAME"), Kafka, Public, default "the sink's name";
    /// Topic of a table.
    topic: String, Text("TEMPLATE"), Kafka, Public, default "{prefix}.{database}.{table}";
    /// Name the table in each key: auto if tables can share a topic, always or never.
    table_in_key: String, Text("WHEN"), Kafka, Public, default "auto";
    /// Treat the tables as a transactional outbox: each insert is an event, and nothing else is sent.
    outbox: bool, Bool, Kafka, Public;
    /// Topic of an event, with columns in braces.
    outbox_topic: String, Text("TEMPLATE"), Kafka, Public, default "outbox.event.{aggregatetype}";
    /// Column with an event's key.
    outbox_key: String, Text("COLUMN"), Kafka, Public, default "aggregateid";
    /// Column with its value.
    outbox_payload: String, Text("COLUMN"), Kafka, Public, default "payload";
    /// Columns with its headers, such as 'id,type=eventType'.
    outbox_headers: String, Text("COLUMN[=HEADER],..."), Kafka, Public, default "id";
    /// Send DDL to the DDL topic.
    ddl: bool, Bool, Kafka, Public, default "true";
    /// Topic for DDL.
    ddl_topic: String, Text("NAME"), Kafka, Public, default "the prefix";
    /// Topic for rejected records, which otherwise stop the sink.
    dead_letter_topic: String, Text("NAME"), Kafka, Public;
    /// Create missing topics.
    create_topics: bool, Bool, Kafka, Public;
    /// Create the topic of a table with a key with compaction.
    compact_topics: bool, Bool, Kafka, Public, default "true for a new sink";
    /// Partitions of a created topic.
    partitions: u16, Number("COUNT"), Kafka, Public, default "the broker's";
    /// Replication factor of a created topic.
    replication_factor: u16, Number("COUNT"), Kafka, Public, default "the broker's";
    /// Settings of a table's created topic.
    topic_config: Vec<String>, List("NAME=VALUE"), Kafka, Public;
    /// librdkafka properties.
    producer_properties: Vec<String>, List("NAME=VALUE"), Kafka, Public;
    /// Send a tombstone after each delete.
    tombstones: bool, Bool, Kafka, Public, default "true";
    /// lz4, zstd, snappy, gzip or none.
    compression: String, Text("CODEC"), Kafka, Public, default "lz4";
    /// Size of the largest record.
    max_record_size: String, Text("SIZE"), Kafka, Public, default "1MiB";
    /// Use TLS.
    tls: bool, Bool, Kafka, Public, default "true if a certificate is given";
    /// PLAIN, SCRAM-SHA-256, SCRAM-SHA-512 or OAUTHBEARER.
    sasl_mechanism: String, Text("NAME"), Kafka, Public;
    /// SASL user name, or OAuth client ID.
    user: String, Text("USER"), Kafka, Public;
    /// The SASL password or client secret.
    password: String, Credential("user"), Kafka, Secret;
    /// Token endpoint for OAUTHBEARER.
    oauth_token_url: String, Text("URL"), Kafka, Public;
    /// Scope of the tokens.
    oauth_scope: String, Text("SCOPE"), Kafka, Public;
    /// SASL extensions for OAUTHBEARER.
    oauth_extensions: String, Text("NAME=VALUE,..."), Kafka, Public;
    /// Schema registry for the avro format.
    schema_registry: String, Text("URL"), Kafka, Public;
    /// Names of Avro fields and subjects: standard, or legacy as in version 1.1.
    avro_names: String, Text("STYLE"), Kafka, Public, default "standard";
    /// User name for the registry.
    registry_user: String, Text("USER"), Kafka, Public;
    /// Its password.
    registry_password: String, Credential("registry_user"), Kafka, Secret;
    /// The CA certificates of the registry, in PEM format.
    registry_ca: String, Pem, Kafka, Public, default "the system's";
}
