//! Serves the web UI: static files embedded in the binary, as they are written. They contain nothing
//! secret and need no token, but the UI's API requests do. `ci/lint` checks their types and lints them.

use axum::Router;
use axum::http::header;
use axum::routing::get;

/// Lists the path and content of the page, and of the files that it loads.
macro_rules! files {
    ($($name:literal),* $(,)?) => {
        &[("/", include_str!("index.html")), $((concat!("/ui/", $name), include_str!($name))),*]
    };
}

const FILES: &[(&str, &str)] = files![
    "actions.js",
    "api.js",
    "change-stream.js",
    "chart.js",
    "cluster.js",
    "dialog.js",
    "dom.js",
    "format.js",
    "icon.svg",
    "main.js",
    "pages/binlog.js",
    "pages/changes.js",
    "pages/checks.js",
    "pages/events.js",
    "pages/history.js",
    "pages/nodes.js",
    "pages/overview.js",
    "pages/replicas.js",
    "pages/retention.js",
    "pages/sinks.js",
    "pages/source.js",
    "pages/streams.js",
    "row-change.js",
    "scope.js",
    "stream-actions.js",
    "style.css",
    "topology.js",
];

/// The Content-Security-Policy: no external resources, no inline scripts or styles, no markup from
/// strings, and no framing by other sites.
const POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; connect-src 'self'; \
                      img-src 'self'; base-uri 'none'; form-action 'none'; frame-ancestors 'none'; \
                      require-trusted-types-for 'script'; trusted-types 'none'";

/// Whether `path` is one of the web UI's static files.
pub(crate) fn has(path: &str) -> bool {
    FILES.iter().any(|(of, _)| *of == path)
}

/// Returns the routes that serve the static files.
pub(crate) fn routes<S: Clone + Send + Sync + 'static>() -> Router<S> {
    FILES.iter().fold(Router::new(), |routes, &(path, text)| {
        let headers = [
            (header::CONTENT_TYPE, content_type(path)),
            (header::CONTENT_SECURITY_POLICY, POLICY),
            (header::X_CONTENT_TYPE_OPTIONS, "nosniff"),
            (header::REFERRER_POLICY, "no-referrer"),
            (header::CACHE_CONTROL, "no-cache"),
        ];
        routes.route(path, get((headers, text)))
    })
}

fn content_type(path: &str) -> &'static str {
    match path.rsplit('.').next() {
        Some("js") => "text/javascript; charset=utf-8",
        Some("css") => "text/css; charset=utf-8",
        Some("svg") => "image/svg+xml",
        Some(_) | None => "text/html; charset=utf-8",
    }
}
