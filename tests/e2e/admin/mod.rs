//! Tests the admin port: the API, monitoring and the web UI.

mod admin_port;
mod alerts;
mod api;
mod doctor;
mod events;
mod incidents;
mod no_quorum;
mod prometheus;
mod web_ui;
