//! Collects a provider's settings from the environment, and checks that they contain credentials.
//!
//! Given incomplete credentials, `object_store` falls back to the instance metadata service, and so
//! to the machine's role. kingbus allows that only with `archive.instance_role`.

use std::collections::BTreeMap;

use kingbus_base::invalid::InvalidValue;
use kingbus_platform::config::{Archive, user_input};
use object_store::aws::AmazonS3ConfigKey;
use object_store::azure::AzureConfigKey;
use object_store::gcp::GoogleConfigKey;

/// Environment variables by lower-case name.
#[derive(Clone, Default, PartialEq, Eq)]
pub(crate) struct Variables(BTreeMap<String, String>);

impl Variables {
    /// Reads the environment, and then `archive.credentials_file`, which takes precedence.
    pub(crate) fn load(settings: &Archive) -> Result<Variables, InvalidValue> {
        let mut variables = Variables::default();
        // Unrelated variables may be in any encoding.
        for (name, value) in std::env::vars_os() {
            if let (Some(name), Some(value)) = (name.to_str(), value.to_str()) {
                variables.set(name, value);
            }
        }
        if let Some(file) = &settings.credentials_file {
            let text = user_input::read(file).map_err(InvalidValue::new);
            text.and_then(|text| variables.extend(&text))
                .map_err(|text| {
                    InvalidValue::new(format!(
                        "archive.credentials_file {}: {text}",
                        file.display()
                    ))
                })?;
        }
        Ok(variables)
    }

    /// Adds lines of the form `NAME=value`. The error never contains a value.
    fn extend(&mut self, text: &str) -> Result<(), InvalidValue> {
        for (line, nth) in text.lines().map(str::trim).zip(1..) {
            if !line.is_empty() && !line.starts_with('#') {
                let line = line.strip_prefix("export ").unwrap_or(line);
                let (name, value) = line
                    .split_once('=')
                    .ok_or_else(|| InvalidValue::new(format!("line {nth} is not NAME=value")))?;
                self.set(name.trim(), value.trim().trim_matches(['"', '\'']));
            }
        }
        Ok(())
    }

    fn set(&mut self, name: &str, value: &str) {
        match value {
            "" => self.0.remove(&name.to_ascii_lowercase()),
            _ => self.0.insert(name.to_ascii_lowercase(), value.to_owned()),
        };
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Provider {
    Aws,
    Google,
    Azure,
}

/// One provider's settings, by the canonical name of their `object_store` key.
pub(crate) struct Options {
    provider: Provider,
    values: BTreeMap<String, String>,
}

impl Provider {
    fn prefix(self) -> &'static str {
        match self {
            Provider::Aws => "aws_",
            Provider::Google => "google_",
            Provider::Azure => "azure_",
        }
    }

    /// Resolves the aliases that `object_store` accepts. Returns `None` for an unknown name.
    fn canonical(self, name: &str) -> Option<String> {
        Some(match self {
            Provider::Aws => name.parse::<AmazonS3ConfigKey>().ok()?.as_ref().to_owned(),
            Provider::Google => name.parse::<GoogleConfigKey>().ok()?.as_ref().to_owned(),
            Provider::Azure => name.parse::<AzureConfigKey>().ok()?.as_ref().to_owned(),
        })
    }

    /// Lists the sets of variables with which `object_store` does not use the machine's role.
    fn credentials(self) -> &'static [&'static [&'static str]] {
        match self {
            Provider::Aws => &[
                &["aws_access_key_id", "aws_secret_access_key"],
                &["aws_web_identity_token_file", "aws_role_arn"],
                &["aws_container_credentials_relative_uri"],
                &[
                    "aws_container_credentials_full_uri",
                    "aws_container_authorization_token_file",
                ],
            ],
            Provider::Google => &[
                &["google_service_account"],
                &["google_service_account_key"],
                &["google_application_credentials"],
                &["google_bearer_token"],
            ],
            Provider::Azure => &[
                &["azure_storage_account_key"],
                &["azure_storage_sas_key"],
                &["azure_storage_token"],
                &["azure_client_secret", "azure_client_id", "azure_tenant_id"],
                &[
                    "azure_federated_token_file",
                    "azure_client_id",
                    "azure_tenant_id",
                ],
                &[
                    "azure_fabric_session_token",
                    "azure_fabric_token_service_url",
                    "azure_fabric_workload_host",
                    "azure_fabric_cluster_identifier",
                ],
            ],
        }
    }
}

impl Options {
    pub(crate) fn new(provider: Provider, variables: &Variables) -> Options {
        let mut options = Options {
            provider,
            values: BTreeMap::new(),
        };
        for (name, value) in &variables.0 {
            // Azure App Service sets this one for managed identities.
            if name.starts_with(provider.prefix()) || name == "identity_endpoint" {
                options.set(name, value);
            }
        }
        options
    }

    pub(crate) fn get(&self, name: &str) -> Option<&str> {
        self.values
            .get(&self.provider.canonical(name)?)
            .map(|v| &**v)
    }

    /// Sets an option, if the provider has it.
    pub(crate) fn set(&mut self, name: &str, value: &str) {
        let key = self.provider.canonical(name);
        self.values.extend(key.map(|key| (key, value.to_owned())));
    }

    pub(crate) fn remove(&mut self, name: &str) {
        if let Some(key) = self.provider.canonical(name) {
            self.values.remove(&key);
        }
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (&String, &String)> {
        self.values.iter()
    }

    pub(crate) fn is_on(&self, name: &str) -> bool {
        let value = self.get(name).unwrap_or_default().to_ascii_lowercase();
        ["1", "true", "on", "yes", "y"].contains(&&*value)
    }

    /// Fails if the client would query the instance metadata service.
    pub(crate) fn check_credentials(&self) -> Result<(), InvalidValue> {
        let (all, has) = (self.provider.credentials(), |name| self.get(name).is_some());
        let is_complete = match self.get("azure_credential_type") {
            Some("managed_identity") => false,
            // The client fails if the variables of an explicit type are missing.
            Some(explicit) if explicit != "auto" => true,
            Some(_) | None => {
                let switches = ["skip_signature", "use_azure_cli", "use_emulator"];
                switches.iter().any(|name| self.is_on(name))
                    || all.iter().any(|set| set.iter().all(|name| has(name)))
            }
        };
        let names = |set: &[&str]| set.join(" and ").to_ascii_uppercase();
        match all.iter().find(|set| has(set[0])) {
            _ if is_complete => Ok(()),
            Some(set) if set.len() > 1 => Err(InvalidValue::new(format!(
                "incomplete credentials: set {}",
                names(set)
            ))),
            Some(_) | None => Err(InvalidValue::new(format!(
                "no credentials: set {} in the environment, or set archive.instance_role = true to use \
                 the machine's role",
                names(all[0])
            ))),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn options(provider: Provider, lines: &str) -> Options {
        let mut variables = Variables::default();
        variables.extend(&lines.replace(' ', "\n")).expect("valid");
        Options::new(provider, &variables)
    }

    #[test]
    fn every_complete_set_is_accepted_and_none_with_a_variable_missing() {
        for provider in [Provider::Aws, Provider::Google, Provider::Azure] {
            for set in provider.credentials() {
                for missing in 0..=set.len() {
                    let lines = set
                        .iter()
                        .enumerate()
                        .map(|(at, name)| match at == missing {
                            true => format!("{name}= "),
                            false => format!("{name}=x "),
                        });
                    let checked = options(provider, &lines.collect::<String>()).check_credentials();
                    assert_eq!(checked.is_ok(), missing == set.len(), "{set:?} {missing}");
                }
            }
        }
    }

    #[test]
    fn aliases_and_switches_count_but_other_providers_and_managed_identities_do_not() {
        let managed = "AZURE_STORAGE_TOKEN=x AZURE_CREDENTIAL_TYPE=managed_identity";
        for (provider, lines, is_accepted) in [
            (Provider::Azure, "AZURE_STORAGE_ACCESS_KEY=x", true),
            (Provider::Azure, "AZURE_STORAGE_SAS_TOKEN=x", true),
            (Provider::Azure, "AZURE_USE_AZURE_CLI=true", true),
            (Provider::Azure, "AZURE_USE_AZURE_CLI=false", false),
            (Provider::Azure, managed, false),
            (Provider::Google, "GOOGLE_SERVICE_ACCOUNT_PATH=x", true),
            (Provider::Aws, "AWS_SKIP_SIGNATURE=1", true),
            (
                Provider::Aws,
                "AZURE_SKIP_SIGNATURE=1 SKIP_SIGNATURE=1",
                false,
            ),
            (Provider::Aws, "AWS_SESSION_TOKEN=x", false),
        ] {
            let checked = options(provider, lines).check_credentials();
            assert_eq!(checked.is_ok(), is_accepted, "{lines}");
        }
    }

    #[test]
    fn file_takes_shell_syntax_and_its_errors_hide_the_values() {
        let mut variables = Variables::default();
        let text = "# rotated\nexport AWS_SESSION_TOKEN=\"a=b\"\nsecret";
        assert_eq!(
            variables.extend(text),
            Err(InvalidValue::new("line 3 is not NAME=value"))
        );
        assert_eq!(
            Options::new(Provider::Aws, &variables).get("token"),
            Some("a=b")
        );
    }
}
