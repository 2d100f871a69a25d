//! Stores the user variables that a client sets with `SET @name = ...`.

use std::collections::BTreeMap;

use crate::result::SqlError;

/// Maximum number of user variables per connection.
const USER_VARIABLES_MAX: usize = 64;
/// Maximum size of one user variable, name included.
const USER_VARIABLE_BYTES_MAX: usize = 4096;

/// A value of a user variable.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Value {
    /// A number.
    Integer(i128),
    /// A string.
    Text(String),
    /// NULL; also the value of an unset variable.
    Null,
}

impl Value {
    /// Converts the value to its wire text; None for NULL.
    pub(crate) fn text(self) -> Option<String> {
        match self {
            Value::Integer(number) => Some(number.to_string()),
            Value::Text(text) => Some(text),
            Value::Null => None,
        }
    }
}

/// The user variables of a connection, by their names in lower case.
#[derive(Debug, Default)]
pub(crate) struct UserVariables(BTreeMap<String, Value>);

impl UserVariables {
    /// The value of a variable; NULL when it was never set.
    pub(crate) fn get(&self, name: &str) -> &Value {
        self.0.get(name).unwrap_or(&Value::Null)
    }

    /// Sets a variable.
    pub(crate) fn set(&mut self, name: String, value: Value) -> Result<(), SqlError> {
        let len = name.len()
            + if let Value::Text(text) = &value {
                text.len()
            } else {
                0
            };
        let fits = self.0.len() < USER_VARIABLES_MAX || self.0.contains_key(&name);
        if !fits || len > USER_VARIABLE_BYTES_MAX {
            let text = format!(
                "kingbus allows at most {USER_VARIABLES_MAX} user variables of {USER_VARIABLE_BYTES_MAX} \
                 bytes each"
            );
            return Err(SqlError::new(1235, "42000", text));
        }
        self.0.insert(name, value);
        Ok(())
    }

    /// Returns the total size of the names and strings.
    pub(crate) fn bytes(&self) -> usize {
        let bytes = |(name, value): (&String, &Value)| match value {
            Value::Text(text) => name.len() + text.len(),
            Value::Integer(_) | Value::Null => name.len(),
        };
        self.0.iter().map(bytes).sum()
    }

    pub(crate) fn clear(&mut self) {
        self.0.clear();
    }

    /// Returns the first of these variables that holds a string.
    pub(crate) fn text<const N: usize>(&self, names: [&str; N]) -> Option<&str> {
        names.into_iter().find_map(|name| match self.get(name) {
            Value::Text(text) => Some(text.as_str()),
            Value::Integer(_) | Value::Null => None,
        })
    }

    /// Returns the first of these variables that is set as a number, or 0. Strings are parsed, and
    /// yield 0 if invalid.
    pub(crate) fn number<const N: usize>(&self, names: [&str; N]) -> u64 {
        let number = names.into_iter().find_map(|name| match self.get(name) {
            Value::Integer(number) => Some(u64::try_from(*number).unwrap_or(0)),
            Value::Text(text) => Some(text.parse().unwrap_or(0)),
            Value::Null => None,
        });
        number.unwrap_or(0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn user_variables_are_bounded() {
        let mut variables = UserVariables::default();
        for n in 0..USER_VARIABLES_MAX {
            assert_eq!(variables.set(format!("v{n}"), Value::Integer(1)), Ok(()));
        }
        assert!(variables.set("one_more".to_owned(), Value::Null).is_err());
        assert_eq!(variables.set("v0".to_owned(), Value::Integer(2)), Ok(()));
        let long = Value::Text("x".repeat(USER_VARIABLE_BYTES_MAX));
        assert!(variables.set("v0".to_owned(), long).is_err());
        assert_eq!(variables.number(["none", "v0"]), 2);
    }
}
