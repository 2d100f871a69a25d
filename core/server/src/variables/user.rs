//! User variables: what a client sets with `SET @name = ...`.

use std::collections::BTreeMap;

use crate::result::SqlError;

/// A connection holds at most so many user variables ...
const USER_VARIABLES_MAX: usize = 64;
/// ... with values of at most this length.
const USER_VARIABLE_BYTES_MAX: usize = 4096;

/// A value of a user variable.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Value {
    /// A number.
    Integer(i128),
    /// A text.
    Text(String),
    /// NULL; a variable that was never set is it too.
    Null,
}

impl Value {
    /// As it is sent; None for NULL.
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
                "kingbus keeps at most {USER_VARIABLES_MAX} user variables of \
                 {USER_VARIABLE_BYTES_MAX} bytes"
            );
            return Err(SqlError::new(1235, "42000", text));
        }
        self.0.insert(name, value);
        Ok(())
    }

    /// Forgets all.
    pub(crate) fn clear(&mut self) {
        self.0.clear();
    }

    /// The text of the first of these that is set.
    pub(crate) fn text(&self, names: [&str; 2]) -> Option<&str> {
        names.into_iter().find_map(|name| match self.get(name) {
            Value::Text(text) => Some(text.as_str()),
            Value::Integer(_) | Value::Null => None,
        })
    }

    /// The number of the first of these that is set, or 0; texts count as what they begin with.
    pub(crate) fn number(&self, names: [&str; 2]) -> u64 {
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
