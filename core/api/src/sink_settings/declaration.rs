//! Derives the API's fields and a list of [`Setting`]s from one declaration. The command line and the
//! hiding of secrets read that list.

#[derive(Debug)]
pub struct Setting {
    pub name: &'static str,
    pub help: &'static str,
    pub kind: Kind,
    /// In words. Empty if there is nothing to say.
    pub default: &'static str,
    pub destination: Destination,
    pub secrecy: Secrecy,
}

/// The type of a setting. `Text`, `Number` and `List` have a placeholder for their value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    Bool,
    Text(&'static str),
    Number(&'static str),
    List(&'static str),
    /// Certificates or a private key.
    Pem,
    /// A password or key that belongs to this other setting.
    Credential(&'static str),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Destination {
    Any,
    Kafka,
    Webhook,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Secrecy {
    Public,
    Secret,
}

macro_rules! sink_settings {
    ($(
        $(#[doc = $doc:literal])+
        $name:ident: $type:ty, $kind:expr, $destination:ident, $secrecy:ident
        $(, default $default:literal)?;
    )*) => {
        /// The settings of a sink. In a `PATCH`, omitted ones are kept, and an empty string or 0 restores
        /// the default. Secrets are never shown.
        #[derive(Clone, Default, serde::Serialize, serde::Deserialize)]
        #[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
        #[serde(deny_unknown_fields)]
        pub struct SinkSettings {
            $(
                $(#[doc = $doc])+
                $(#[doc = concat!(" Default: ", $default, ".")])?
                #[serde(skip_serializing_if = "Option::is_none")]
                pub $name: Option<$type>,
            )*
            /// In a `PATCH`, the names of settings that return to their defaults.
            #[serde(skip_serializing_if = "Option::is_none")]
            pub unset: Option<Vec<String>>,
            /// In a `PATCH`, patterns for the hidden tables and columns that the change may publish.
            #[serde(skip_serializing_if = "Option::is_none")]
            pub reveal: Option<String>,
        }

        pub const SETTINGS: &[Setting] = &[$(Setting {
            name: stringify!($name),
            help: concat!($($doc),+),
            kind: $kind,
            default: concat!($($default)?),
            destination: Destination::$destination,
            secrecy: Secrecy::$secrecy,
        }),*];

        impl SinkSettings {
            /// Returns the declarations of those that have a value.
            pub fn given(&self) -> impl Iterator<Item = &'static Setting> + use<> {
                let all = SETTINGS.iter().zip([$(self.$name.is_some()),*]);
                all.filter_map(|(setting, is_given)| is_given.then_some(setting))
            }
        }
    };
}

pub(super) use sink_settings;
