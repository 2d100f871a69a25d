//! The page for operators: three files that are part of the program. They have nothing to hide, so they need
//! no token; what the page then asks for does.

use axum::Router;
use axum::http::header;
use axum::response::IntoResponse;
use axum::routing::get;

/// Path, type and text of each file.
const FILES: [(&str, &str, &str); 3] = [
    ("/", "text/html; charset=utf-8", include_str!("index.html")),
    (
        "/page.css",
        "text/css; charset=utf-8",
        include_str!("page.css"),
    ),
    (
        "/page.js",
        "text/javascript; charset=utf-8",
        include_str!("page.js"),
    ),
];

/// Nothing from elsewhere, no markup that is made up on the way, and no frame of another site around it.
const POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; connect-src 'self'; img-src \
                      data:; base-uri 'none'; form-action 'none'; frame-ancestors 'none'";

/// Whether a path is one of the page's own files.
pub(super) fn has(path: &str) -> bool {
    FILES.iter().any(|(of, ..)| *of == path)
}

/// Answers with them.
pub(super) fn routes<S: Clone + Send + Sync + 'static>() -> Router<S> {
    FILES
        .into_iter()
        .fold(Router::new(), |routes, (path, kind, text)| {
            let answer = move || async move {
                let headers = [
                    (header::CONTENT_TYPE, kind),
                    (header::CONTENT_SECURITY_POLICY, POLICY),
                    (header::X_CONTENT_TYPE_OPTIONS, "nosniff"),
                    (header::REFERRER_POLICY, "no-referrer"),
                    (header::CACHE_CONTROL, "no-cache"),
                ];
                (headers, text).into_response()
            };
            routes.route(path, get(answer))
        })
}
