//! Opens the object store for an archive URL: a directory, or an S3, Google Cloud or Azure bucket.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use kingbus_base::invalid::InvalidValue;
use kingbus_platform::config::{Archive, archive_url};
use object_store::aws::AmazonS3Builder;
use object_store::azure::MicrosoftAzureBuilder;
use object_store::gcp::GoogleCloudStorageBuilder;
use object_store::list::PaginatedListStore;
use object_store::local::LocalFileSystem;
use object_store::multipart::MultipartStore;
use object_store::path::Path;
use object_store::{
    Certificate, ClientOptions, HeaderMap, ObjectStore, ObjectStoreScheme, RetryConfig,
};
use url::Url;

use super::bucket::reason;
use super::credentials::{Options, Provider, Variables};
use crate::ArchiveError;

/// Retry limits of a failed request, after which the failure is reported.
const RETRIES_MAX: usize = 4;
const RETRIES_TIMEOUT: Duration = Duration::from_secs(20);

/// Timeout of one request. A longer download continues with a new request.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(60);

/// The option that sends S3 a checksum with each put.
const CHECKSUM: &str = "aws_checksum_algorithm";

/// The kind of request that a client is used for.
#[derive(Clone, Copy, PartialEq)]
pub(crate) enum RequestKind {
    /// Single-part uploads. Under an object lock, S3 requires a header on them that it rejects on
    /// other requests.
    Puts,
    Others,
}

/// A bucket of any provider.
pub(crate) trait Remote: ObjectStore + MultipartStore + PaginatedListStore {}

impl<T: ObjectStore + MultipartStore + PaginatedListStore> Remote for T {}

/// A client, and the prefix of the archive's objects.
type Opened<T> = (Arc<T>, Path);

pub(crate) fn open(
    settings: &Archive,
    variables: &Variables,
    requests: RequestKind,
) -> Result<Opened<dyn ObjectStore>, ArchiveError> {
    #[cfg(feature = "simulated")]
    if let Some(store) = kingbus_platform::os::OBJECT_STORE.with_borrow(Clone::clone) {
        return Ok((store, Path::default()));
    }
    if let Some((remote, prefix)) = open_remote(settings, variables, requests)? {
        return Ok((remote, prefix));
    }
    let url = archive_url::parse(&settings.url)?;
    let store = LocalFileSystem::new_with_prefix(directory(&url, settings)?);
    let store = store.map_err(|error| ArchiveError::Open {
        url: settings.url.to_string(),
        why: InvalidValue::new(reason(&error)),
    })?;
    Ok((Arc::new(store.with_fsync(true)), Path::default()))
}

/// Returns `None` for a directory.
pub(crate) fn open_remote(
    settings: &Archive,
    variables: &Variables,
    requests: RequestKind,
) -> Result<Option<Opened<dyn Remote>>, ArchiveError> {
    #[cfg(feature = "simulated")]
    if kingbus_platform::os::OBJECT_STORE.with_borrow(Option::is_some) {
        return Ok(None);
    }
    let url = archive_url::parse(&settings.url)?;
    let failed = |why| ArchiveError::Open {
        url: settings.url.to_string(),
        why,
    };
    let Some(provider) = provider(&url) else {
        return Ok(None);
    };
    let options = options(&url, Options::new(provider, variables), settings).map_err(failed)?;
    let client = client_options(&options, settings, requests).map_err(failed)?;
    let is_plain = (options.get("endpoint").or(options.get("base_url")))
        .is_some_and(|endpoint| endpoint.starts_with("http://"));
    // The HTTP client does not start without system certificates, even if it needs none.
    let built = build(&url, provider, &options, client.clone()).or_else(|error| match is_plain {
        true => build(
            &url,
            provider,
            &options,
            client.with_no_system_certificates(true),
        ),
        false => Err(error),
    });
    built.map(Some).map_err(|error| match reason(&error) {
        why if why.contains("CA certificates") => failed(InvalidValue::new(format!(
            "{why}. Install the ca-certificates package, or set archive.ca_file"
        ))),
        why => failed(InvalidValue::new(why)),
    })
}

fn provider(url: &Url) -> Option<Provider> {
    match ObjectStoreScheme::parse(url).ok()?.0 {
        ObjectStoreScheme::AmazonS3 => Some(Provider::Aws),
        ObjectStoreScheme::GoogleCloudStorage => Some(Provider::Google),
        ObjectStoreScheme::MicrosoftAzure => Some(Provider::Azure),
        _ => None,
    }
}

/// Applies the configuration over the options from the environment, and validates the result.
fn options(url: &Url, mut options: Options, settings: &Archive) -> Result<Options, InvalidValue> {
    if let Some(endpoint) = &settings.endpoint {
        // These would take precedence over the endpoint.
        options.remove("aws_endpoint_url_s3");
        options.remove("use_emulator");
        options.set("endpoint", endpoint.trim_end_matches('/'));
        options.set("base_url", endpoint.trim_end_matches('/'));
        options.set("allow_http", &endpoint.starts_with("http://").to_string());
    }
    if let Some(region) = &settings.region {
        options.set("region", region);
    }
    let overrides = ["endpoint", "aws_endpoint_url_s3", CHECKSUM];
    if overrides.iter().all(|name| options.get(name).is_none()) {
        // S3 requires it under an object lock, but not all compatible servers support it.
        options.set(CHECKSUM, "sha256");
    }
    // The other URL forms include the account name.
    let needs_account = url.scheme() == "az" && url.username().is_empty();
    if needs_account && options.get("account_name").is_none() && !options.is_on("use_emulator") {
        return Err(InvalidValue::new(
            "no storage account: set AZURE_STORAGE_ACCOUNT_NAME in the environment",
        ));
    }
    if !settings.instance_role {
        options.check_credentials()?;
    }
    Ok(options)
}

fn client_options(
    options: &Options,
    settings: &Archive,
    requests: RequestKind,
) -> Result<ClientOptions, InvalidValue> {
    let mut headers = HeaderMap::new();
    let checksum = options
        .get(CHECKSUM)
        .filter(|_| requests == RequestKind::Puts);
    if let Some(Ok(algorithm)) = checksum.map(|name| name.to_ascii_uppercase().parse()) {
        headers.insert("x-amz-sdk-checksum-algorithm", algorithm);
    }
    let client = ClientOptions::new()
        .with_timeout(REQUEST_TIMEOUT)
        .with_default_headers(headers);
    let pem = settings.ca_pem.as_deref().unwrap_or_default();
    let roots = Certificate::from_pem_bundle(pem.as_bytes())
        .map_err(|error| InvalidValue::new(reason(&error)))?;
    Ok((roots.into_iter()).fold(client, ClientOptions::with_root_certificate))
}

fn build(
    url: &Url,
    provider: Provider,
    options: &Options,
    client: ClientOptions,
) -> object_store::Result<Opened<dyn Remote>> {
    let retry = RetryConfig {
        max_retries: RETRIES_MAX,
        retry_timeout: RETRIES_TIMEOUT,
        ..RetryConfig::default()
    };
    // The builders have the same methods but no common trait.
    macro_rules! built {
        ($builder:ident) => {{
            let mut builder = $builder::new().with_url(url.as_str()).with_retry(retry);
            builder = builder
                .with_client_options(client)
                .with_http_connector(crate::foreign_names::Connector);
            for (name, value) in options.iter() {
                builder = builder.with_config(name.parse()?, value);
            }
            Arc::new(builder.build()?)
        }};
    }
    let store: Arc<dyn Remote> = match provider {
        Provider::Aws => built!(AmazonS3Builder),
        Provider::Google => built!(GoogleCloudStorageBuilder),
        Provider::Azure => built!(MicrosoftAzureBuilder),
    };
    Ok((store, ObjectStoreScheme::parse(url)?.1))
}

/// Fails if the archive is a directory that no longer exists.
pub fn check_mounted(settings: &Archive) -> Result<Option<PathBuf>, ArchiveError> {
    let url = archive_url::parse(&settings.url)?;
    provider(&url).map_or_else(|| directory(&url, settings).map(Some), |_| Ok(None))
}

/// Returns the archive directory. The configured one is never created: if its disk is not mounted,
/// the archive would fill the underlying file system.
fn directory(url: &Url, settings: &Archive) -> Result<PathBuf, ArchiveError> {
    let directory = url.to_file_path().map_err(|()| ArchiveError::InvalidPath {
        url: url.to_string(),
    })?;
    let configured = directory
        .ancestors()
        .nth(if settings.is_of_stream { 2 } else { 0 });
    if let Some(missing) = configured.filter(|configured| !configured.is_dir()) {
        return Err(ArchiveError::NotMounted {
            directory: missing.to_owned(),
        });
    }
    if settings.is_of_stream {
        kingbus_store::disk::copies::create(&directory)?;
    }
    Ok(directory)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn urls_are_directories_or_buckets() {
        for good in [
            "/srv/archive",
            "file:///srv/archive",
            "s3://b/f",
            "gs://b",
            "az://c/f",
        ] {
            assert!(archive_url::parse(good).is_ok(), "{good}");
        }
        for bad in ["", "srv/archive", "ftp://h/f", "http://h/f", "memory:///"] {
            assert!(
                archive_url::parse(bad).is_err_and(|error| error.to_string().contains("s3://")),
                "{bad}"
            );
        }
    }

    #[test]
    fn missing_settings_are_reported_before_any_request() {
        for (url, expected) in [
            ("/none/of/these", "/none/of/these"),
            ("s3://b/f", "AWS_ACCESS_KEY_ID"),
            ("gs://b/f", "GOOGLE_SERVICE_ACCOUNT"),
            ("az://c/f", "AZURE_STORAGE_ACCOUNT_NAME"),
        ] {
            let settings = Archive::at(url).expect("a URL");
            let opened = open(&settings, &Variables::default(), RequestKind::Others);
            assert!(
                opened.is_err_and(|error| error.to_string().contains(expected)),
                "{url}"
            );
        }
    }

    #[test]
    fn configured_endpoint_overrides_the_environment() {
        let mut environment = Options::new(Provider::Aws, &Variables::default());
        environment.set("aws_skip_signature", "true");
        environment.set("aws_endpoint_url_s3", "http://127.0.0.1:1");
        environment.set("aws_endpoint_url", "http://127.0.0.1:2");
        let settings = Archive {
            endpoint: Some("http://127.0.0.1:3/".to_owned()),
            ..Archive::at("s3://b").expect("a URL")
        };
        let url = archive_url::parse(&settings.url).expect("a URL");
        let options = options(&url, environment, &settings).expect("complete");
        assert_eq!(
            ["aws_endpoint_url_s3", "endpoint"].map(|name| options.get(name)),
            [None, Some("http://127.0.0.1:3")]
        );
    }
}
