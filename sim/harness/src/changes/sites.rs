//! Finds the places in one source file where a mechanical change is possible, and rewrites the
//! file.
//!
//! Each change only puts text before and after an expression. So changes nest, and any set of them
//! fits into one copy. A change keeps the type of its expression, so that the copy compiles.

use mooseng_sim_world::rng::Rng;
use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::ops::Range;
use syn::spanned::Spanned;
use syn::visit::{self, Visit};
use syn::{BinOp, Expr};

/// Stands for the condition that switches a change on, in the text that the change inserts.
const ON: &str = "$ON";
/// Begins a rewritten file, on its first line. `length >= 0` is one of the comparisons that the
/// compiler finds useless.
const ALLOW: &str = "#![allow(unused_parens, unused_comparisons)] ";
/// Hexadecimal digits of a label.
const LABEL_DIGITS: usize = 12;
/// Most characters of an expression that the description of a change quotes.
const QUOTED_MAX: usize = 80;
/// Calls that are never left out. The code after them relies on the end of a borrow, or does not
/// expect a return.
const NEEDED_CALLS: [&str; 6] = ["drop", "forget", "exit", "abort", "panic_any", "resume_unwind"];

/// A mechanical change of the sources.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Change {
    /// The label that switches the change on. It follows from the [`Change::key`].
    pub label: String,
    /// The source file, relative to the root of the sources.
    pub file: String,
    /// The line on which the changed expression begins.
    pub line: usize,
    /// The function with the changed expression.
    pub function: String,
    /// The expression, and what happens to it.
    pub about: String,
    /// The bytes of the expression in the file.
    range: Range<usize>,
    before: String,
    after: &'static str,
}

impl Change {
    /// Names the change in words that stay the same when its lines move.
    pub fn key(&self) -> String {
        format!("{}: {}: {}", self.file, self.function, self.about)
    }
}

/// Whether the text has the form of a change's label.
pub fn is_label(text: &str) -> bool {
    let digits = text.strip_prefix('C').unwrap_or_default();
    digits.len() == LABEL_DIGITS && digits.bytes().all(|digit| digit.is_ascii_hexdigit())
}

/// What a source file offers.
#[derive(Debug, Default)]
pub struct Found {
    /// All possible changes.
    pub changes: Vec<Change>,
    /// The modules that it declares and that have files of their own, as paths without an
    /// extension.
    pub modules: Vec<String>,
}

/// Parses the text of a file. Leaves out constants, the arguments of macros, and all code under
/// `#[cfg]`: that is a test, or only one of the real and the simulated build has it. Fails if the
/// text is not Rust.
pub fn find(file: &str, text: &str) -> Result<Found, String> {
    let parsed = syn::parse_file(text).map_err(|error| format!("{file}: {error}"))?;
    let mut finder = Finder { file, text, ..Finder::default() };
    parsed.items.iter().for_each(|item| finder.visit_item(item));
    let mut found = finder.found;
    let mut seen: BTreeMap<String, usize> = BTreeMap::new();
    for change in &mut found.changes {
        let count = seen.entry(change.key()).or_default();
        *count += 1;
        if *count > 1 {
            change.about += &format!(" ({count})");
        }
        let number = Rng::new(0).fork(&change.key()).u64() >> (64 - 4 * LABEL_DIGITS);
        change.label = format!("C{number:0LABEL_DIGITS$X}");
    }
    Ok(found)
}

/// The text of a file with these changes of it, each switched by its label.
pub fn rewrite(text: &str, changes: &[&Change]) -> String {
    let mut outer_first = changes.to_vec();
    outer_first.sort_by_key(|change| (change.range.start, Reverse(change.range.end)));
    let ends = outer_first.iter().rev().map(|change| (change.range.end, change.after, change));
    let starts = outer_first.iter().map(|change| (change.range.start, &*change.before, change));
    let mut insertions = Vec::from_iter(ends.chain(starts));
    // The sort is stable, so at one offset the inner changes end first, and the outer ones begin
    // first.
    insertions.sort_by_key(|(offset, ..)| *offset);
    let mut new = String::from(ALLOW);
    let mut done = 0;
    for (offset, insertion, change) in insertions {
        let core = if change.file.starts_with("src/core/") { "crate" } else { "mooseng_core" };
        new += &text[done..offset];
        new += &insertion.replace(ON, &format!("{core}::planted!({})", change.label));
        done = offset;
    }
    new + &text[done..]
}

/// Walks through one file.
#[derive(Default)]
struct Finder<'a> {
    file: &'a str,
    text: &'a str,
    /// The inline modules around the present node, each with a slash.
    modules: String,
    /// The function around the present node.
    function: Option<String>,
    /// Whether the present item, statement, arm or field must stay as it is.
    is_left_out: bool,
    found: Found,
}

impl Finder<'_> {
    /// Visits a node whose attributes and signature apply to no other node. syn visits these before
    /// the body.
    fn scoped(&mut self, visit: impl FnOnce(&mut Self)) {
        let outer = (self.modules.clone(), self.function.clone(), self.is_left_out);
        visit(self);
        (self.modules, self.function, self.is_left_out) = outer;
    }

    fn source(&self, node: &impl Spanned) -> &str {
        &self.text[node.span().byte_range()]
    }

    /// The expression on one line, however the file wraps it.
    fn quote(&self, expr: &Expr) -> String {
        let words = Vec::from_iter(self.source(expr).split_whitespace()).join(" ");
        let line = words.replace(" .", ".").replace("( ", "(").replace(", )", ")");
        match line.char_indices().nth(QUOTED_MAX) {
            Some((end, _)) => format!("`{}…`", &line[..end]),
            None => format!("`{line}`"),
        }
    }

    /// Records a change that encloses `part` of the expression `whole`.
    fn add(&mut self, whole: &Expr, effect: &str, part: &Expr, before: &str, after: &'static str) {
        let Some(function) = self.function.clone().filter(|_| !self.is_left_out) else { return };
        self.found.changes.push(Change {
            label: String::new(),
            file: self.file.to_owned(),
            line: whole.span().start().line,
            function,
            about: format!("{} {effect}", self.quote(whole)),
            range: part.span().byte_range(),
            before: before.to_owned(),
            after,
        });
    }

    /// Forces a condition. The label is asked for only when it makes a difference, so that hunts
    /// skip the other runs.
    fn force(&mut self, condition: &Expr, holds: bool) {
        // Both values of a fault point are legal.
        if binds(condition) || self.source(condition).contains("fault!") {
            return;
        }
        if holds {
            self.add(condition, "always holds", condition, "((", ") || $ON)");
        } else {
            self.add(condition, "never holds", condition, "((", ") && !$ON)");
        }
    }

    /// Replaces the operator of a comparison.
    fn move_bound(&mut self, expr: &Expr, comparison: &syn::ExprBinary, operator: &str) {
        let left = self.source(&comparison.left);
        let right = self.source(&comparison.right);
        // After a cast without parentheses, `<` would begin the arguments of a type.
        let before = format!("(if {ON} {{ ({left}) {operator} {right} }} else {{ ");
        self.add(expr, &format!("has `{operator}` instead"), expr, &before, " })");
    }

    fn binary(&mut self, expr: &Expr, binary: &syn::ExprBinary) {
        match binary.op {
            BinOp::And(_) | BinOp::Or(_) => {
                for operand in [&*binary.left, &*binary.right] {
                    let operator = std::mem::discriminant(&binary.op);
                    let is_chain = matches!(operand, Expr::Binary(inner)
                        if std::mem::discriminant(&inner.op) == operator);
                    if !is_chain {
                        self.force(operand, matches!(binary.op, BinOp::And(_)));
                    }
                }
            }
            BinOp::Eq(_) | BinOp::Ne(_) => self.add(expr, "is negated", expr, "((", ") != $ON)"),
            BinOp::Lt(_) => self.move_bound(expr, binary, "<="),
            BinOp::Le(_) => self.move_bound(expr, binary, "<"),
            BinOp::Gt(_) => self.move_bound(expr, binary, ">="),
            BinOp::Ge(_) => self.move_bound(expr, binary, ">"),
            BinOp::Add(_) | BinOp::Sub(_) if self.source(&binary.right) == "1" => {
                self.add(expr, "lacks the 1", &binary.right, "(if $ON { 0 } else { ", " })");
            }
            _ => {}
        }
    }
}

/// Whether the condition has a `let`, which must not stand in parentheses.
fn binds(condition: &Expr) -> bool {
    match condition {
        Expr::Let(_) => true,
        Expr::Binary(binary) => binds(&binary.left) || binds(&binary.right),
        _ => false,
    }
}

/// Whether the code compiles without this statement. An assignment to a variable may be the one
/// that initialises it.
fn is_optional(statement: &Expr) -> bool {
    match statement {
        Expr::Try(inner) => is_optional(&inner.expr),
        Expr::Await(inner) => is_optional(&inner.base),
        Expr::MethodCall(_) => true,
        Expr::Call(call) => {
            let Expr::Path(function) = &*call.func else { return true };
            let name = function.path.segments.last().map(|last| last.ident.to_string());
            !name.is_some_and(|name| NEEDED_CALLS.contains(&&*name))
        }
        Expr::Assign(assign) => {
            matches!(*assign.left, Expr::Field(_) | Expr::Index(_) | Expr::Unary(_))
        }
        Expr::Binary(binary) => {
            matches!(binary.op, BinOp::AddAssign(_) | BinOp::SubAssign(_) | BinOp::BitOrAssign(_))
        }
        _ => false,
    }
}

impl Visit<'_> for Finder<'_> {
    fn visit_attribute(&mut self, attribute: &syn::Attribute) {
        let is = |name| attribute.path().is_ident(name);
        let chooses_file = is("cfg_attr") && self.source(attribute).contains("path =");
        self.is_left_out |= is("cfg") || is("test") || chooses_file;
    }

    fn visit_signature(&mut self, signature: &syn::Signature) {
        self.function = Some(signature.ident.to_string());
        self.is_left_out |= signature.constness.is_some();
    }

    fn visit_item(&mut self, item: &syn::Item) {
        self.scoped(|finder| {
            // A constant inside a function is no part of that function.
            finder.function = None;
            visit::visit_item(finder, item);
        });
    }

    fn visit_item_mod(&mut self, module: &syn::ItemMod) {
        self.modules += &format!("{}/", module.ident);
        visit::visit_item_mod(self, module);
        if module.content.is_none() && !self.is_left_out {
            self.found.modules.push(self.modules.trim_end_matches('/').to_owned());
        }
    }

    fn visit_impl_item(&mut self, item: &syn::ImplItem) {
        self.scoped(|finder| visit::visit_impl_item(finder, item));
    }

    fn visit_trait_item(&mut self, item: &syn::TraitItem) {
        self.scoped(|finder| visit::visit_trait_item(finder, item));
    }

    fn visit_arm(&mut self, arm: &syn::Arm) {
        self.scoped(|finder| {
            visit::visit_arm(finder, arm);
            if let syn::Pat::Guard(guarded) = &arm.pat {
                finder.force(&guarded.guard, false);
            }
        });
    }

    fn visit_field_value(&mut self, field: &syn::FieldValue) {
        self.scoped(|finder| visit::visit_field_value(finder, field));
    }

    fn visit_stmt(&mut self, statement: &syn::Stmt) {
        self.scoped(|finder| {
            visit::visit_stmt(finder, statement);
            if let syn::Stmt::Expr(expr, Some(_)) = statement
                && is_optional(expr)
            {
                finder.add(expr, "is left out", expr, "if !$ON { ", "; }");
            }
        });
    }

    fn visit_expr(&mut self, expr: &Expr) {
        match expr {
            Expr::Const(_) => return,
            Expr::Repeat(array) => return self.visit_expr(&array.expr),
            _ => visit::visit_expr(self, expr),
        }
        match expr {
            Expr::If(branch) => {
                self.force(&branch.cond, true);
                self.force(&branch.cond, false);
            }
            Expr::While(repeat) => self.force(&repeat.cond, false),
            Expr::Binary(binary) => self.binary(expr, binary),
            _ => {}
        }
    }

    // Expressions in types are constants.
    fn visit_type(&mut self, _: &syn::Type) {}

    fn visit_generic_argument(&mut self, _: &syn::GenericArgument) {}
}

#[cfg(test)]
mod tests {
    use super::*;

    fn changes(text: &str) -> Vec<Change> {
        find("src/wal/lib.rs", text).expect("Rust").changes
    }

    fn abouts(text: &str) -> Vec<String> {
        changes(text).into_iter().map(|change| change.about).collect()
    }

    #[test]
    fn each_kind_of_change_is_found() {
        assert_eq!(
            abouts("fn f() { if a { g(b + 1)?; } x.n = c < d; h(e == f, i || j || k) }"),
            [
                "`b + 1` lacks the 1",
                "`g(b + 1)?` is left out",
                "`a` always holds",
                "`a` never holds",
                "`c < d` has `<=` instead",
                "`x.n = c < d` is left out",
                "`e == f` is negated",
                "`i` never holds",
                "`j` never holds",
                "`k` never holds",
            ]
        );
    }

    #[test]
    fn changes_that_would_not_compile_are_not_found() {
        let constants = "const A: u8 = B + 1; const fn f() -> u8 { B + 1 }
            fn g(_: [u8; B + 1]) { static C: u8 = B + 1; let _ = ([0; B + 1], const { B + 1 }); }";
        assert_eq!(abouts(constants), [""; 0]);
        assert_eq!(abouts("fn f() { let a; a = 1; drop(b); std::process::exit(1); }"), [""; 0]);
        assert_eq!(abouts("fn f() { if let Some(a) = b && c {} }"), ["`c` always holds"]);
    }

    #[test]
    fn conditional_code_and_its_modules_are_left_out() {
        let text = r#"
            #[cfg(test)] mod tests { fn f() { a(); } }
            #[cfg(not(feature = "sim"))] mod real;
            #[cfg_attr(feature = "sim", path = "model.rs")] mod keys;
            mod outer { mod inner; }
            mod plain;
            impl T {
                #[cfg(test)] fn g() { b(); }
                fn h() { #[cfg(feature = "sim")] c(); d(); }
            }"#;
        let found = find("src/wal/lib.rs", text).expect("Rust");
        assert_eq!(found.modules, ["outer/inner", "plain"]);
        let keys = Vec::from_iter(found.changes.iter().map(Change::key));
        assert_eq!(keys, ["src/wal/lib.rs: h: `d()` is left out"]);
    }

    #[test]
    fn a_label_survives_moved_and_wrapped_lines_and_tells_equal_expressions_apart() {
        let old = changes("fn f() { a.b(c); a.b(c); }");
        let new = changes("fn e() {}\nfn f() {\n a\n  .b(\n c,\n );\n a.b(c);\n}");
        assert_eq!((&old[0].label, &old[1].label), (&new[0].label, &new[1].label));
        assert_ne!(old[0].label, old[1].label);
        assert_eq!(new[0].line, 3);
        assert!(is_label(&old[0].label) && !is_label("CHUNK_ACKED_WITHOUT_FSYNC"));
    }

    #[test]
    fn nested_changes_are_switched_by_their_own_labels() {
        let text = "/* ö */ fn f() { g(a as u8 <= b + 1); }";
        let all = changes(text);
        let mut new = rewrite(text, &Vec::from_iter(&all));
        syn::parse_file(&new).expect("Rust");
        for (change, name) in all.iter().zip(["ONE", "BOUND", "CALL"]) {
            new = new.replace(&format!("mooseng_core::planted!({})", change.label), name);
        }
        assert_eq!(
            new.strip_prefix(ALLOW).expect("an attribute"),
            "/* ö */ fn f() { if !CALL { g((if BOUND { (a as u8) < b + 1 } \
             else { a as u8 <= b + (if ONE { 0 } else { 1 }) })); }; }"
        );
    }
}
