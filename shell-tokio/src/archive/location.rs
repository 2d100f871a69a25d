//! Opens the object store for an archive URL: a directory, or an S3, Google Cloud or Azure bucket.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use object_store::aws::AmazonS3Builder;
use object_store::azure::MicrosoftAzureBuilder;
use object_store::gcp::GoogleCloudStorageBuilder;
use object_store::local::LocalFileSystem;
use object_store::path::Path;
use object_store::{ClientOptions, HeaderMap, ObjectStore, ObjectStoreScheme, RetryConfig};
use url::Url;

use crate::config::{Archive, archive_url};

/// The cloud providers, each with the prefix of its environment variables and the variables that
/// hold credentials. One of those must be set. Otherwise the client would query the instance
/// metadata service, which exists only on that provider's machines.
const CLOUDS: [(&str, &[&str]); 3] = [
    (
        "aws_",
        &[
            "aws_access_key_id",
            "aws_web_identity_token_file",
            "aws_container_credentials_relative_uri",
            "aws_container_credentials_full_uri",
        ],
    ),
    (
        "google_",
        &[
            "google_service_account",
            "google_service_account_key",
            "google_application_credentials",
        ],
    ),
    (
        "azure_",
        &[
            "azure_storage_account_key",
            "azure_storage_sas_key",
            "azure_client_secret",
            "azure_federated_token_file",
        ],
    ),
];

/// Retry limits of a failed request, after which the failure is reported.
const RETRIES_MAX: usize = 4;
const RETRIES_TIMEOUT: Duration = Duration::from_secs(20);

/// Timeout of one request. A longer download continues with a new request.
const REQUEST_TIMEOUT: &str = "60s";

/// The setting that sends S3 a checksum with each put.
const CHECKSUM: &str = "aws_checksum_algorithm";

fn cloud(url: &Url) -> Option<&'static (&'static str, &'static [&'static str])> {
    match ObjectStoreScheme::parse(url).ok()?.0 {
        ObjectStoreScheme::AmazonS3 => Some(&CLOUDS[0]),
        ObjectStoreScheme::GoogleCloudStorage => Some(&CLOUDS[1]),
        ObjectStoreScheme::MicrosoftAzure => Some(&CLOUDS[2]),
        _ => None,
    }
}

/// The kind of request that a client is used for.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum RequestKind {
    /// Single-part uploads. Under an object lock, S3 requires a header on them that it rejects on
    /// other requests.
    Puts,
    Others,
}

pub(super) fn open(
    given: &Archive,
    requests: RequestKind,
) -> Result<(Arc<dyn ObjectStore>, Path), String> {
    #[cfg(feature = "simulated")]
    if let Some(store) = crate::os::OBJECT_STORE.with_borrow(Clone::clone) {
        return Ok((store, Path::default()));
    }
    let url = archive_url::parse(&given.url)?;
    let Some((prefix, credentials)) = cloud(&url) else {
        let store = LocalFileSystem::new_with_prefix(directory(&url)?)
            .map_err(|error| error.to_string())?;
        return Ok((Arc::new(store.with_fsync(true)), Path::default()));
    };
    // Unrelated variables may be in any encoding.
    let of_environment = std::env::vars_os().filter_map(|(name, value)| {
        let name = name.to_str()?.to_ascii_lowercase();
        Some((name, value.into_string().ok()?))
    });
    let mut settings = vec![(format!("{prefix}timeout"), REQUEST_TIMEOUT.to_owned())];
    settings.extend(of_environment.filter(|(name, _)| name.starts_with(prefix)));
    let has = |name: &str| settings.iter().any(|(known, _)| known == name);
    // The other URL forms include the account name.
    if url.scheme() == "az" && url.username().is_empty() && !has("azure_storage_account_name") {
        return Err(format!(
            "{}: no storage account: set AZURE_STORAGE_ACCOUNT_NAME in the environment",
            given.url
        ));
    }
    if !given.instance_role && !credentials.iter().any(|name| has(name)) {
        let names = credentials.join(", ").to_ascii_uppercase();
        return Err(format!(
            "{}: no credentials: set one of {names} in the environment, or archive.instance_role = true on \
             a machine of the provider",
            given.url
        ));
    }
    if let Some(endpoint) = &given.endpoint {
        let is_plain = endpoint.starts_with("http://").to_string();
        let name = if *prefix == "google_" {
            "base_url"
        } else {
            "endpoint"
        };
        settings.push((
            format!("{prefix}{name}"),
            endpoint.trim_end_matches('/').to_owned(),
        ));
        settings.push((format!("{prefix}allow_http"), is_plain));
    }
    if let Some(region) = &given.region {
        settings.push((format!("{prefix}region"), region.clone()));
    }
    if *prefix == "aws_"
        && settings
            .iter()
            .all(|(name, _)| !name.starts_with("aws_endpoint"))
    {
        // S3 requires it under an object lock, but not all compatible servers support it.
        settings.insert(0, (CHECKSUM.to_owned(), "sha256".to_owned()));
    }
    let mut headers = HeaderMap::new();
    let checksum = settings
        .iter()
        .rfind(|(name, _)| name == CHECKSUM && requests == RequestKind::Puts);
    if let Some(Ok(algorithm)) = checksum.map(|(_, name)| name.to_ascii_uppercase().parse()) {
        headers.insert("x-amz-sdk-checksum-algorithm", algorithm);
    }
    open_cloud(
        &url,
        settings,
        ClientOptions::new().with_default_headers(headers),
    )
    .map_err(|error| format!("{}: {error}", given.url))
}

fn open_cloud(
    url: &Url,
    settings: Vec<(String, String)>,
    options: ClientOptions,
) -> object_store::Result<(Arc<dyn ObjectStore>, Path)> {
    let retry = RetryConfig {
        max_retries: RETRIES_MAX,
        retry_timeout: RETRIES_TIMEOUT,
        ..RetryConfig::default()
    };
    // The builders have the same methods but no common trait.
    macro_rules! built {
        ($builder:ident) => {{
            let mut builder = $builder::new().with_url(url.as_str()).with_retry(retry);
            builder = builder.with_client_options(options);
            for (name, value) in settings {
                if let Ok(key) = name.parse() {
                    builder = builder.with_config(key, value);
                }
            }
            Arc::new(builder.build()?)
        }};
    }
    let (scheme, path) = ObjectStoreScheme::parse(url)?;
    let store: Arc<dyn ObjectStore> = match scheme {
        ObjectStoreScheme::GoogleCloudStorage => built!(GoogleCloudStorageBuilder),
        ObjectStoreScheme::MicrosoftAzure => built!(MicrosoftAzureBuilder),
        _ => built!(AmazonS3Builder),
    };
    Ok((store, path))
}

/// Fails if the archive is a directory that no longer exists.
pub(super) fn check_mounted(given: &Archive) -> Result<(), String> {
    let url = archive_url::parse(&given.url)?;
    cloud(&url).map_or_else(|| directory(&url).map(|_| ()), |_| Ok(()))
}

/// Returns the archive directory. It is never created: if its disk is not mounted, the archive
/// would fill the underlying file system.
fn directory(url: &Url) -> Result<PathBuf, String> {
    let directory = url
        .to_file_path()
        .map_err(|()| format!("{url} is no path"))?;
    if !directory.is_dir() {
        let directory = directory.display();
        return Err(format!(
            "the folder {directory} of the archive is not there: mount it, or make it"
        ));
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
                archive_url::parse(bad).is_err_and(|text| text.contains("s3://")),
                "{bad}"
            );
        }
    }

    #[test]
    fn missing_settings_are_reported_before_any_request() {
        let text = |url| match open(&Archive::at(url).expect("a place"), RequestKind::Others) {
            Ok(_) => panic!("{url} is opened"),
            Err(text) => text,
        };
        assert!(text("/none/of/these").contains("/none/of/these"));
        // The test environment may have real credentials set.
        if std::env::vars().all(|(name, _)| !name.starts_with("GOOGLE_")) {
            assert!(text("gs://b/f").contains("GOOGLE_SERVICE_ACCOUNT"));
        }
        if std::env::vars().all(|(name, _)| !name.starts_with("AZURE_")) {
            assert!(text("az://c/f").contains("AZURE_STORAGE_ACCOUNT_NAME"));
        }
    }
}
