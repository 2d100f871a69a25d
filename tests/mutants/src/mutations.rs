//! Generates mutations that mimic common mistakes: a wrong operator or condition, an early return,
//! or a missing call or assignment. Line numbers are preserved.

use std::ops::Range;

use proc_macro2::Span;
use syn::spanned::Spanned;
use syn::visit::{self, Visit};
use syn::{
    Attribute, BinOp, Block, Expr, ExprBinary, ExprIf, ExprMethodCall, ExprRepeat, ExprUnary,
    GenericArgument, ImplItemFn, ItemConst, ItemFn, ItemImpl, ItemMod, ItemStatic, Lit, Pat,
    ReturnType, Signature, Stmt, Type, UnOp, Variant,
};

/// One mutation.
#[derive(Debug)]
pub struct Mutation {
    /// Starts at 1.
    pub id: u32,
    /// Path relative to the core's source directory.
    pub file: String,
    /// Starts at 1.
    pub line: usize,
    /// Description of the mutation.
    pub what: String,
    /// The source text of its line.
    pub code: String,
    /// Whether the mutated file contains it. Some mutations do not compile.
    pub is_written: bool,
}

/// A text replacement. Edits at the same offset are ordered: those that end an expression, then
/// those that start one, then replacements.
#[derive(Debug)]
struct Edit {
    place: Range<usize>,
    kind: Kind,
    text: String,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Kind {
    Ends,
    Begins,
    Replaces,
}

struct Mutator<'a> {
    file: &'a str,
    text: &'a str,
    wrong: &'a [usize],
    known: &'a mut Vec<Mutation>,
    edits: Vec<Edit>,
}

/// Returns the text with all mutations inserted, each guarded by its switch. Lines listed in
/// `wrong` are left unchanged.
pub fn change(
    file: &str,
    text: &str,
    wrong: &[usize],
    known: &mut Vec<Mutation>,
) -> Result<String, String> {
    let parsed = syn::parse_file(text).map_err(|error| format!("{file}: {error}"))?;
    let mut changes = Mutator {
        file,
        text,
        wrong,
        known,
        edits: Vec::new(),
    };
    changes.visit_file(&parsed);
    let mut edits = changes.edits;
    // The sort is stable, so edits at the same offset keep their order.
    edits.sort_by_key(|edit| (edit.place.start, edit.kind));
    let (mut out, mut done) = (String::new(), 0);
    for edit in edits {
        out.push_str(&text[done..edit.place.start]);
        out.push_str(&edit.text);
        done = edit.place.end;
    }
    out.push_str(&text[done..]);
    Ok(out)
}

impl Mutator<'_> {
    /// Registers a mutation at `span` and returns its ID, or `None` if it is excluded.
    fn found(&mut self, span: Span, what: impl Into<String>) -> Option<u32> {
        let (first, last) = (span.start().line, span.end().line);
        let is_written = !self
            .wrong
            .iter()
            .any(|wrong| (first..=last).contains(wrong));
        let id = self.known.len() as u32 + 1;
        self.known.push(Mutation {
            id,
            file: self.file.to_owned(),
            line: first,
            what: what.into(),
            code: self
                .text
                .lines()
                .nth(first - 1)
                .unwrap_or_default()
                .trim()
                .to_owned(),
            is_written,
        });
        is_written.then_some(id)
    }

    fn put(&mut self, place: Range<usize>, kind: Kind, text: impl Into<String>) {
        let text = text.into();
        self.edits.push(Edit { place, kind, text });
    }

    fn begin(&mut self, span: Span, text: impl Into<String>) {
        let at = span.byte_range().start;
        self.put(at..at, Kind::Begins, text);
    }

    fn end(&mut self, span: Span, text: impl Into<String>) {
        let at = span.byte_range().end;
        self.put(at..at, Kind::Ends, text);
    }

    fn replace(&mut self, span: Span, text: impl Into<String>) {
        self.put(span.byte_range(), Kind::Replaces, text);
    }

    /// Adds early-return mutations.
    fn function(&mut self, head: &Signature, body: &Block) {
        let returns = match &head.output {
            ReturnType::Default => vec![""],
            ReturnType::Type(_, kind) => match &**kind {
                Type::Path(path) if path.path.is_ident("bool") => vec!["true", "false"],
                Type::Path(path)
                    if path
                        .path
                        .segments
                        .last()
                        .is_some_and(|last| last.ident == "Option") =>
                {
                    vec!["None"]
                }
                _ => Vec::new(),
            },
        };
        if body.stmts.is_empty() {
            return;
        }
        for value in returns {
            let what = format!("{} returns {value} at once", head.ident);
            // Use only the name's span, so that a compile error in the body does not exclude this
            // mutation.
            if let Some(id) = self.found(head.ident.span(), what) {
                let at = body.brace_token.span.open().byte_range().end;
                let text = format!(" if kingbus_base::mutants::on({id}) {{ return {value}; }}");
                self.put(at..at, Kind::Begins, text);
            }
        }
    }

    fn is_constant(head: &Signature) -> bool {
        head.constness.is_some()
    }
}

fn is_test(attributes: &[Attribute]) -> bool {
    attributes.iter().any(|attribute| {
        let is_cfg = attribute.path().is_ident("cfg");
        let text = attribute
            .meta
            .require_list()
            .map(|list| list.tokens.to_string());
        attribute.path().is_ident("test") || is_cfg && text.is_ok_and(|text| text.contains("test"))
    })
}

/// Whether a condition can be true only with an injected bug.
fn is_injected(expr: &Expr) -> bool {
    match expr {
        Expr::Call(call) => {
            matches!(&*call.func, Expr::Path(name) if name.path.is_ident("injected"))
        }
        Expr::Binary(ExprBinary {
            op: BinOp::And(_),
            left,
            right,
            ..
        }) => is_injected(left) || is_injected(right),
        Expr::Paren(inner) => is_injected(&inner.expr),
        _ => false,
    }
}

/// Whether a chain of conditions contains a `let` pattern.
fn has_pattern(expr: &Expr) -> bool {
    match expr {
        Expr::Let(_) => true,
        Expr::Binary(binary) => has_pattern(&binary.left) || has_pattern(&binary.right),
        _ => false,
    }
}

impl<'ast> Visit<'ast> for Mutator<'_> {
    // Skip compile-time values and non-production code.
    fn visit_attribute(&mut self, _: &'ast Attribute) {}
    fn visit_type(&mut self, _: &'ast Type) {}
    fn visit_pat(&mut self, _: &'ast Pat) {}
    fn visit_generic_argument(&mut self, _: &'ast GenericArgument) {}
    fn visit_item_const(&mut self, _: &'ast ItemConst) {}
    fn visit_item_static(&mut self, _: &'ast ItemStatic) {}
    fn visit_variant(&mut self, _: &'ast Variant) {}

    // Injected bugs are not production code, and enabling one would prove nothing.
    fn visit_expr(&mut self, expr: &'ast Expr) {
        match expr {
            Expr::Unary(not) if is_injected(&not.expr) => {}
            Expr::If(choice) if is_injected(&choice.cond) => choice
                .else_branch
                .iter()
                .for_each(|(_, other)| self.visit_expr(other)),
            Expr::Match(choice) if is_injected(&choice.expr) => {
                let sound = choice
                    .arms
                    .iter()
                    .filter(|arm| &self.text[arm.pat.span().byte_range()] != "true");
                sound
                    .collect::<Vec<_>>()
                    .into_iter()
                    .for_each(|arm| self.visit_arm(arm));
            }
            _ if is_injected(expr) => {}
            _ => visit::visit_expr(self, expr),
        }
    }

    fn visit_expr_repeat(&mut self, repeat: &'ast ExprRepeat) {
        self.visit_expr(&repeat.expr);
    }

    fn visit_item_mod(&mut self, module: &'ast ItemMod) {
        if !is_test(&module.attrs) {
            visit::visit_item_mod(self, module);
        }
    }

    fn visit_item_impl(&mut self, item: &'ast ItemImpl) {
        let of = item
            .trait_
            .as_ref()
            .and_then(|(_, path, _)| path.segments.last());
        // Formatting and similar traits are not mutated.
        if !of.is_some_and(|of| {
            ["Debug", "Display", "Drop", "Error"]
                .iter()
                .any(|name| of.ident == name)
        }) {
            visit::visit_item_impl(self, item);
        }
    }

    fn visit_item_fn(&mut self, function: &'ast ItemFn) {
        if !Self::is_constant(&function.sig) && !is_test(&function.attrs) {
            self.function(&function.sig, &function.block);
            self.visit_block(&function.block);
        }
    }

    fn visit_impl_item_fn(&mut self, function: &'ast ImplItemFn) {
        if !Self::is_constant(&function.sig) {
            self.function(&function.sig, &function.block);
            self.visit_block(&function.block);
        }
    }

    fn visit_stmt(&mut self, statement: &'ast Stmt) {
        let Stmt::Expr(expr, Some(semicolon)) = statement else {
            return visit::visit_stmt(self, statement);
        };
        let what = match expr {
            Expr::Call(_) | Expr::MethodCall(_) => "a call is left out",
            Expr::Assign(_) => "an assignment is left out",
            Expr::Binary(_) => "a count is left out",
            _ => return visit::visit_stmt(self, statement),
        };
        let found = self.found(expr.span(), what);
        if let Some(id) = found {
            self.begin(
                expr.span(),
                format!("if !kingbus_base::mutants::on({id}) {{ "),
            );
        }
        visit::visit_stmt(self, statement);
        if found.is_some() {
            self.end(semicolon.span(), " }");
        }
    }

    fn visit_expr_if(&mut self, expr: &'ast ExprIf) {
        let is_plain = matches!(
            &*expr.cond,
            Expr::Call(_) | Expr::MethodCall(_) | Expr::Path(_) | Expr::Field(_)
        );
        let found = match is_plain {
            true => self.found(expr.cond.span(), "a condition is turned round"),
            false => None,
        };
        if found.is_some() {
            self.begin(expr.cond.span(), "(");
        }
        self.visit_expr(&expr.cond);
        if let Some(id) = found {
            self.end(
                expr.cond.span(),
                format!(") != kingbus_base::mutants::on({id})"),
            );
        }
        self.visit_block(&expr.then_branch);
        if let Some((_, other)) = &expr.else_branch {
            self.visit_expr(other);
        }
    }

    fn visit_expr_unary(&mut self, unary: &'ast ExprUnary) {
        let found = match unary.op {
            UnOp::Not(_) => self.found(unary.span(), "a `!` is left out"),
            _ => None,
        };
        if let Some(id) = found {
            self.begin(unary.span(), "(");
            self.replace(
                unary.op.span(),
                format!("kingbus_base::mutants::on({id}) == ("),
            );
        }
        self.visit_expr(&unary.expr);
        if found.is_some() {
            self.end(unary.span(), "))");
        }
    }

    fn visit_expr_method_call(&mut self, call: &'ast ExprMethodCall) {
        let (name, other) = match (call.method.to_string().as_str(), call.args.len()) {
            ("min", 1) => ("min", "max"),
            ("max", 1) => ("max", "min"),
            ("any", 1) => ("any", "all"),
            ("all", 1) => ("all", "any"),
            _ => return visit::visit_expr_method_call(self, call),
        };
        let found = self.found(call.span(), format!("`{name}` is `{other}`"));
        if let Some(id) = found {
            self.begin(call.span(), format!("kingbus_base::mutants::{name}({id}, "));
        }
        self.visit_expr(&call.receiver);
        if found.is_some() {
            let from = call.receiver.span().byte_range().end;
            let to = call.paren_token.span.open().byte_range().end;
            // The method name may be on its own line; preserve the line numbers.
            let lines = call.dot_token.span().start().line - call.receiver.span().end().line;
            self.put(
                from..to,
                Kind::Replaces,
                format!(", {}", "\n".repeat(lines)),
            );
        }
        call.args
            .iter()
            .for_each(|argument| self.visit_expr(argument));
    }

    fn visit_expr_binary(&mut self, binary: &'ast ExprBinary) {
        let called = match &binary.op {
            BinOp::Eq(_) => Some(("eq", "`==` is `!=`")),
            BinOp::Ne(_) => Some(("ne", "`!=` is `==`")),
            BinOp::Lt(_) => Some(("lt", "`<` is `<=`")),
            BinOp::Le(_) => Some(("le", "`<=` is `<`")),
            BinOp::Gt(_) => Some(("gt", "`>` is `>=`")),
            BinOp::Ge(_) => Some(("ge", "`>=` is `>`")),
            _ => None,
        };
        if let Some((name, what)) = called {
            let found = self.found(binary.span(), what);
            if let Some(id) = found {
                self.begin(
                    binary.left.span(),
                    format!("kingbus_base::mutants::{name}({id}, &("),
                );
                self.replace(binary.op.span(), "), &(");
            }
            visit::visit_expr_binary(self, binary);
            if found.is_some() {
                self.end(binary.right.span(), "))");
            }
            return;
        }
        let and = match &binary.op {
            BinOp::And(_) => true,
            BinOp::Or(_) => false,
            _ => {
                self.off_by_one(binary);
                return visit::visit_expr_binary(self, binary);
            }
        };
        if has_pattern(&binary.left) || has_pattern(&binary.right) {
            return visit::visit_expr_binary(self, binary);
        }
        let what = if and { "`&&` is `||`" } else { "`||` is `&&`" };
        let found = self.found(binary.span(), what);
        if let Some(id) = found {
            let on = format!("kingbus_base::mutants::on({id})");
            self.begin(binary.left.span(), "(if (");
            let (then, other) = match and {
                true => (format!(") != {on} {{ "), format!(" }} else {{ {on} }})")),
                false => (format!(") != {on} {{ !{on} }} else {{ "), " })".to_owned()),
            };
            self.replace(binary.op.span(), then);
            visit::visit_expr_binary(self, binary);
            return self.end(binary.right.span(), other);
        }
        visit::visit_expr_binary(self, binary);
    }
}

impl Mutator<'_> {
    /// Mutates `+ 1` and `- 1`.
    fn off_by_one(&mut self, binary: &ExprBinary) {
        let Expr::Lit(number) = &*binary.right else {
            return;
        };
        let is_one = matches!(&number.lit, Lit::Int(number) if number.base10_digits() == "1");
        let is_sum = matches!(binary.op, BinOp::Add(_) | BinOp::Sub(_));
        if is_one
            && is_sum
            && let Some(id) = self.found(binary.span(), "a 1 is not counted")
        {
            self.replace(
                number.span(),
                format!("(if kingbus_base::mutants::on({id}) {{ 0 }} else {{ 1 }})"),
            );
        }
    }
}
