//! Reads the JSON Schemas that `schemars` derives from the types, for the tables of the reference.

use kingbus_admin::server::signature::SchemaOf;
use schemars::generate::SchemaSettings;
use schemars::{JsonSchema, SchemaGenerator};
use serde_json::Value;

/// A type's schema, with all the types that it contains inlined.
#[derive(Clone)]
pub(crate) struct Type {
    schema: Value,
    /// The schema for serializing. Properties are sorted by name, but its `required` lists them in
    /// the order of declaration.
    serialized: Value,
}

/// A field of a struct.
pub(crate) struct Field {
    pub name: String,
    pub kind: Type,
    pub is_required: bool,
}

impl Type {
    pub(crate) fn of<T: JsonSchema>() -> Type {
        Type::new(SchemaGenerator::subschema_for::<T>)
    }

    pub(crate) fn new(schema_of: SchemaOf) -> Type {
        let settings = SchemaSettings::draft2020_12().with(|all| all.inline_subschemas = true);
        let schema =
            |settings: SchemaSettings| schema_of(&mut settings.into_generator()).to_value();
        Type {
            schema: schema(settings.clone()),
            serialized: schema(settings.for_serialize()),
        }
    }

    /// Returns the fields in the order of declaration, except that those which are omitted when
    /// empty come last. Any type other than a struct has none.
    pub(crate) fn fields(&self) -> Vec<Field> {
        let position = |schema: &Value, name: &str| {
            let required = schema["required"].as_array()?;
            required.iter().position(|required| required == name)
        };
        let names = self.schema["properties"].as_object();
        let fields = names.into_iter().flatten().map(|(name, _)| Field {
            name: name.clone(),
            kind: self.part(|schema| &schema["properties"][name]),
            is_required: position(&self.schema, name).is_some(),
        });
        let mut fields: Vec<Field> = fields.collect();
        fields.sort_by_key(|field| position(&self.serialized, &field.name).unwrap_or(usize::MAX));
        fields
    }

    /// Returns the type of the elements, if this is a list.
    pub(crate) fn element(&self) -> Option<Type> {
        self.is("array").then(|| self.part(|list| &list["items"]))
    }

    /// Whether values can have this JSON type, such as `object` or `null`.
    pub(crate) fn is(&self, json_type: &str) -> bool {
        match &self.schema["type"] {
            Value::Array(types) => types.iter().any(|one| one == json_type),
            one => one == json_type,
        }
    }

    /// Whether both are structs with the same fields.
    pub(crate) fn is_same_struct(&self, other: &Type) -> bool {
        let fields = &self.schema["properties"];
        fields.is_object() && *fields == other.schema["properties"]
    }

    /// Returns the name of the type for users. Structs have none.
    pub(crate) fn label(&self) -> &'static str {
        match self.schema["format"].as_str() {
            Some("path") => "path",
            Some("gtid-set") => "GTID set",
            Some("size") => "[size](values.md#sizes)",
            _ if self.is("string") || self.schema["oneOf"][0]["type"] == "string" => "text",
            _ if self.schema["anyOf"].is_array() => self.part(|any| &any["anyOf"][0]).label(),
            _ if self.is("integer") => "number",
            _ if self.is("boolean") => "boolean",
            _ if self.is("array") => "list",
            _ if self.is("object") => "",
            _ => panic!("the reference has no name for {}", self.schema),
        }
    }

    /// Returns the doc comment as one line.
    pub(crate) fn doc(&self) -> String {
        unwrapped(self.schema["description"].as_str().unwrap_or_default())
    }

    fn part(&self, select: impl Fn(&Value) -> &Value) -> Type {
        Type {
            schema: select(&self.schema).clone(),
            serialized: select(&self.serialized).clone(),
        }
    }
}

impl Field {
    /// Returns the doc comment without its `Default:` line. Panics if there is none.
    pub(crate) fn meaning(&self) -> String {
        let doc = self.kind.doc();
        let text = doc.split_once(" Default: ").map_or(&*doc, |(text, _)| text);
        assert!(!text.is_empty(), "`{}` needs a doc comment", self.name);
        text.trim_end_matches('.').to_owned()
    }

    /// Returns the default that the doc comment states.
    pub(crate) fn default(&self) -> Option<String> {
        let doc = self.kind.doc();
        Some(doc.split_once(" Default: ")?.1.to_owned())
    }
}

/// Joins the lines of a doc comment, and writes Rust's `None` as JSON's `null`.
pub(crate) fn unwrapped(doc: &str) -> String {
    let lines: Vec<&str> = doc.lines().map(str::trim).collect();
    lines.join(" ").replace("None: ", "`null`: ")
}

#[test]
fn fields_keep_their_order_serialized_name_and_doc_comment() {
    #[derive(JsonSchema)]
    #[expect(dead_code, reason = "only its schema is used")]
    struct Example {
        /// Two
        /// lines.
        /// Default: `2`
        #[serde(rename = "z")]
        first: Option<u8>,
        second: Vec<String>,
    }
    let [first, second] = &Type::of::<Example>().fields()[..] else {
        panic!("two fields");
    };
    assert_eq!((&*first.name, first.kind.label()), ("z", "number"));
    assert_eq!(first.meaning(), "Two lines");
    assert_eq!(first.default().as_deref(), Some("`2`"));
    assert!(!first.is_required && first.kind.is("null") && second.is_required);
    assert_eq!(second.kind.element().map(|each| each.label()), Some("text"));
}
