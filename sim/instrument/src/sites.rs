//! Finds the sites of mutants in a file, and puts a switch at each. Lines stay where they are.

use std::ops::Range;
use syn::spanned::Spanned;
use syn::visit::{self, Visit};
use syn::{Attribute, BinOp, Expr, ImplItem, Item, Stmt};

/// Assignments to a variable whose value has moved. The copy does not compile if they are optional.
const REFILLS: [&str; 2] = ["next = if taken", "attempts = rest"];

/// A range of bytes, and the text that takes its place.
pub(crate) type Edit = (Range<usize>, String);

/// The edits of one file.
pub(crate) struct Sites<'a> {
    pub(crate) path: &'a str,
    pub(crate) source: &'a str,
    /// One line for each site of the whole tree: place, kind and text. Its index is its number.
    pub(crate) table: &'a mut Vec<String>,
    /// The ranges that known bugs replace.
    pub(crate) taken: Vec<Range<usize>>,
    pub(crate) edits: Vec<Edit>,
    /// The modules that are in other files.
    pub(crate) modules: Vec<String>,
    /// Variables that are declared without a value. Assignments to them can't be dropped.
    pub(crate) unset: Vec<String>,
}

impl Sites<'_> {
    /// Gives a site its number, unless a known bug replaces one of its ends or its `middle`.
    fn add(&mut self, kind: &str, node: &impl Spanned, middle: Option<usize>) -> Option<usize> {
        let (span, range) = (node.span(), node.span().byte_range());
        let is_taken = |at: usize| self.taken.iter().any(|t| (t.start..=t.end).contains(&at));
        if [range.start, range.end].into_iter().chain(middle).any(is_taken) {
            return None;
        }
        let text = self.source[range].split_whitespace().collect::<Vec<_>>().join(" ");
        self.table.push(format!("{}:{}\t{kind}\t{text:.100}", self.path, span.start().line));
        Some(self.table.len() - 1)
    }

    fn insert(&mut self, at: usize, text: impl Into<String>) {
        self.edits.push((at..at, text.into()));
    }

    fn condition(&mut self, condition: &Expr) {
        let site = (!binds(condition)).then(|| self.add("flip", condition, None)).flatten();
        let Some(site) = site else { return self.visit_expr(condition) };
        let range = condition.span().byte_range();
        self.insert(range.start, format!(" ::switches::flip({site}, "));
        self.visit_expr(condition);
        self.insert(range.end, ")");
    }

    fn can_drop(&self, expr: &Expr) -> bool {
        match expr {
            Expr::Await(inner) => self.can_drop(&inner.base),
            Expr::Try(inner) => self.can_drop(&inner.expr),
            // The borrow checker needs `drop`.
            Expr::Call(call) => self.text(&call.func) != "drop",
            Expr::Assign(_) if REFILLS.iter().any(|start| self.text(expr).starts_with(start)) => {
                false
            }
            Expr::Assign(assign) => {
                !words(self.text(&assign.left)).any(|word| self.unset.contains(&word))
            }
            // As a statement, this is `+=` or the like.
            Expr::MethodCall(_) | Expr::Binary(_) => true,
            _ => false,
        }
    }

    fn text(&self, node: &impl Spanned) -> &str {
        &self.source[node.span().byte_range()]
    }
}

/// The names in a pattern.
fn words(text: &str) -> impl Iterator<Item = String> {
    text.split([' ', ':', ',', '(', ')']).filter(|word| !word.is_empty()).map(String::from)
}

/// Whether a condition has a `let`.
fn binds(condition: &Expr) -> bool {
    match condition {
        Expr::Let(_) => true,
        Expr::Binary(both) => binds(&both.left) || binds(&both.right),
        _ => false,
    }
}

/// Whether the simulator is built without an item.
fn is_left_out(attributes: &[Attribute]) -> bool {
    let lists = attributes.iter().filter_map(|attribute| attribute.meta.require_list().ok());
    lists.filter(|list| list.path.is_ident("cfg")).any(|list| {
        let text = list.tokens.to_string().replace(' ', "");
        text.contains("not(madsim)") || (text.contains("test") && !text.starts_with("not("))
    })
}

impl<'ast> Visit<'ast> for Sites<'_> {
    fn visit_item(&mut self, item: &'ast Item) {
        match item {
            Item::Mod(module) if is_left_out(&module.attrs) => {}
            Item::Mod(module) if module.content.is_none() => {
                self.modules.push(module.ident.to_string());
            }
            Item::Fn(f) if is_left_out(&f.attrs) || f.sig.constness.is_some() => {}
            Item::Impl(block) if is_left_out(&block.attrs) => {}
            Item::Mod(_) | Item::Fn(_) | Item::Impl(_) | Item::Trait(_) => {
                visit::visit_item(self, item);
            }
            _ => {}
        }
    }

    fn visit_impl_item(&mut self, item: &'ast ImplItem) {
        if matches!(item, ImplItem::Fn(f) if !is_left_out(&f.attrs) && f.sig.constness.is_none()) {
            visit::visit_impl_item(self, item);
        }
    }

    fn visit_type(&mut self, _: &'ast syn::Type) {}

    fn visit_arm(&mut self, arm: &'ast syn::Arm) {
        if let Some((_, guard)) = &arm.guard {
            self.condition(guard);
        }
        self.visit_expr(&arm.body);
    }

    fn visit_stmt(&mut self, statement: &'ast Stmt) {
        let site = match statement {
            Stmt::Local(local) if local.init.is_none() => {
                self.unset.extend(words(&self.source[local.pat.span().byte_range()]));
                None
            }
            Stmt::Expr(expr, Some(_)) if self.can_drop(expr) => self.add("drop", statement, None),
            _ => None,
        };
        let Some(site) = site else { return visit::visit_stmt(self, statement) };
        let range = statement.span().byte_range();
        self.insert(range.start, format!("if !::switches::on({site}) {{ "));
        visit::visit_stmt(self, statement);
        self.insert(range.end, " }");
    }

    fn visit_expr(&mut self, expr: &'ast Expr) {
        match expr {
            Expr::Const(_) => {}
            Expr::Repeat(repeat) => self.visit_expr(&repeat.expr),
            Expr::If(branch) => {
                self.condition(&branch.cond);
                self.visit_block(&branch.then_branch);
                branch.else_branch.iter().for_each(|(_, other)| self.visit_expr(other));
            }
            // Its condition may consume a variable that the one statement sets again.
            Expr::While(repeated)
                if matches!(repeated.body.stmts[..], [Stmt::Expr(Expr::Assign(_), _)]) =>
            {
                self.condition(&repeated.cond);
            }
            Expr::While(repeated) => {
                self.condition(&repeated.cond);
                self.visit_block(&repeated.body);
            }
            _ => visit::visit_expr(self, expr),
        }
    }

    fn visit_expr_binary(&mut self, both: &'ast syn::ExprBinary) {
        let name = match both.op {
            BinOp::Lt(_) => "lt",
            BinOp::Le(_) => "le",
            BinOp::Gt(_) => "gt",
            BinOp::Ge(_) => "ge",
            _ => return visit::visit_expr_binary(self, both),
        };
        let (range, operator) = (both.span().byte_range(), both.op.span().byte_range());
        let Some(site) = self.add("bound", both, Some(operator.start)) else {
            return visit::visit_expr_binary(self, both);
        };
        self.insert(range.start, format!(" ::switches::{name}({site}, &("));
        self.visit_expr(&both.left);
        self.edits.push((operator, "), &(".into()));
        self.visit_expr(&both.right);
        self.insert(range.end, "))");
    }
}
