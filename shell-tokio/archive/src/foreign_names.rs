//! Hides other tools' objects from a listing if `object_store` would fail on their names.
//!
//! A bucket allows keys such as `shop//dump.sql`, and one of them would make the whole listing an error.

use async_trait::async_trait;
use bytes::Bytes;
use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpRequest, HttpResponse, HttpService, ReqwestConnector,
};
use object_store::path::Path;
use object_store::{ClientOptions, Result};

/// The elements of a listing that name something, each with the child that holds the name.
const ENTRIES: [(&str, &str); 4] = [
    ("CommonPrefixes", "Prefix"),
    ("Contents", "Key"),
    ("BlobPrefix", "Name"),
    ("Blob", "Name"),
];

/// Connects to a bucket, and filters its listings.
#[derive(Debug)]
pub(crate) struct Connector;

#[derive(Debug)]
struct Filter(HttpClient);

impl HttpConnector for Connector {
    fn connect(&self, options: &ClientOptions) -> Result<HttpClient> {
        Ok(HttpClient::new(Filter(
            ReqwestConnector::default().connect(options)?,
        )))
    }
}

#[async_trait]
impl HttpService for Filter {
    async fn call(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let is_listing = request
            .uri()
            .query()
            .is_some_and(|query| query.contains("delimiter="));
        let response = self.0.execute(request).await?;
        if !is_listing || !response.status().is_success() {
            return Ok(response);
        }
        let (head, body) = response.into_parts();
        let listing = without_invalid_names(&String::from_utf8_lossy(&body.bytes().await?));
        Ok(HttpResponse::from_parts(head, Bytes::from(listing).into()))
    }
}

fn without_invalid_names(listing: &str) -> String {
    ENTRIES
        .iter()
        .fold(listing.to_owned(), |listing, (element, child)| {
            let (open, close) = (format!("<{element}>"), format!("</{element}>"));
            let mut parts = listing.split(&open);
            let mut kept = parts.next().unwrap_or_default().to_owned();
            for part in parts {
                match part.split_once(&close) {
                    Some((entry, rest)) if !has_valid_name(entry, child) => kept += rest,
                    Some(_) | None => kept.extend([&open, part]),
                }
            }
            kept
        })
}

fn has_valid_name(entry: &str, child: &str) -> bool {
    let name = entry
        .split_once(&format!("<{child}>"))
        .and_then(|(_, rest)| rest.split('<').next());
    // Character references below 32 stand for control characters.
    let is_control = |reference: &str| {
        let number = reference.split(';').next().unwrap_or_default();
        let code = number
            .strip_prefix('x')
            .map_or(number.parse(), |hex| u32::from_str_radix(hex, 16));
        code.is_ok_and(|code| code < 32 || code == 127)
    };
    name.is_some_and(|name| Path::parse(name).is_ok() && !name.split("&#").skip(1).any(is_control))
}

/// Deletes the files with this prefix that an upload has not renamed yet.
pub(crate) fn delete_unfinished(directory: &std::path::Path, prefix: &str) -> std::io::Result<()> {
    for entry in directory.read_dir()? {
        let entry = entry?;
        let name = entry.file_name();
        if name
            .to_str()
            .is_some_and(|name| name.starts_with(prefix) && name.contains('#'))
        {
            std::fs::remove_file(entry.path())?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_entries_with_invalid_names_are_removed() {
        let object =
            |key: &str| format!("<Contents><Key>shop/{key}</Key><Size>1</Size></Contents>");
        let prefix = "<CommonPrefixes><Prefix>shop//</Prefix></CommonPrefixes>";
        let [own, quoted] = [object("binlog.000001.json"), object("it&#39;s")];
        let listing = format!(
            "<R>{}{own}{}{quoted}{prefix}</R>",
            object(".."),
            object("a&#x1;")
        );
        assert_eq!(
            without_invalid_names(&listing),
            format!("<R>{own}{quoted}</R>")
        );
    }
}
