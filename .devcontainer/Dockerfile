# This image has never been built. It has the system packages that the scripts in ci/ need.
FROM mambaorg/micromamba:2.3.3 AS micromamba

FROM rust:1.95.0-bookworm
COPY --from=micromamba /bin/micromamba /usr/local/bin/micromamba
# The package lists stay, because ci/servers finds Debian's archive in them.
RUN apt-get update \
  && apt-get install -y --no-install-recommends chromium default-jdk-headless dnsmasq-base haproxy jq \
    libclang-dev maven python3-pip valgrind \
  && rustup component add clippy rustfmt rust-src
# Debian's Node.js is too old for the web UI's linters.
COPY --from=node:20.20.2-bookworm /usr/local/ /usr/local/
