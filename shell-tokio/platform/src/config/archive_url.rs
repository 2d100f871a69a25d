//! Parses the URL of an archive.

use kingbus_base::invalid::InvalidValue;
use object_store::ObjectStoreScheme;
use url::Url;

/// Parses an archive URL. A directory may be given as a plain path.
pub fn parse(text: &str) -> Result<Url, InvalidValue> {
    let url = match text.starts_with('/') {
        true => Url::from_file_path(text).map_err(|()| InvalidValue::new("invalid path")),
        false => Url::parse(text).map_err(InvalidValue::new),
    };
    let meant = "an absolute path, s3://BUCKET/PREFIX, gs://BUCKET/PREFIX or az://CONTAINER/PREFIX";
    let url =
        url.map_err(|error| InvalidValue::new(format!("`{text}` is not {meant}: {error}")))?;
    match ObjectStoreScheme::parse(&url).map(|(scheme, _)| scheme) {
        Ok(
            ObjectStoreScheme::AmazonS3
            | ObjectStoreScheme::GoogleCloudStorage
            | ObjectStoreScheme::MicrosoftAzure,
        ) => Ok(url),
        _ if url.scheme() == "file" => Ok(url),
        _ => Err(InvalidValue::new(format!("`{text}` is not {meant}"))),
    }
}
