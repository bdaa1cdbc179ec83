//! Finds the mutation sites in a file and inserts a switch at each, preserving line numbers.

use std::ops::Range;
use syn::spanned::Spanned;
use syn::visit::{self, Visit};
use syn::{Attribute, BinOp, Expr, ImplItem, Item, Stmt};

/// Prefixes of assignments that reinitialize a moved variable. They are not instrumented, because
/// the borrow checker would reject code that skips them.
const REFILLS: [&str; 1] = ["attempts = rest"];

/// A byte range and its replacement text.
pub(crate) struct Edit {
    pub(crate) range: Range<usize>,
    pub(crate) text: String,
}

/// Visits one file and collects its edits. A site is a condition that can be flipped, a statement
/// that can be dropped, or a comparison whose bound can be moved.
pub(crate) struct Sites<'a> {
    pub(crate) path: &'a str,
    pub(crate) source: &'a str,
    /// The location, kind and source text of every site in the tree, indexed by site number.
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
    /// Adds a site to the table and returns its number. Returns `None` if its edits would collide
    /// with a known bug: at either end of `node`, or at the byte offset `middle`.
    fn add(&mut self, kind: &str, node: &impl Spanned, middle: Option<usize>) -> Option<usize> {
        let span = node.span();
        let range = span.byte_range();
        if [range.start, range.end].into_iter().chain(middle).any(|at| self.is_taken(at)) {
            return None;
        }

        let text = self.source[range].split_whitespace().collect::<Vec<_>>().join(" ");
        self.table.push(format!("{}:{}\t{kind}\t{text:.100}", self.path, span.start().line));
        Some(self.table.len() - 1)
    }

    fn is_taken(&self, at: usize) -> bool {
        self.taken.iter().any(|range| (range.start..=range.end).contains(&at))
    }

    fn insert(&mut self, at: usize, text: impl Into<String>) {
        self.edits.push(Edit { range: at..at, text: text.into() });
    }

    /// Wraps a condition in `flip(site, ...)`, unless it contains a `let`.
    fn condition(&mut self, condition: &Expr) {
        let site = if has_let(condition) { None } else { self.add("flip", condition, None) };
        let Some(site) = site else { return self.visit_expr(condition) };

        let range = condition.span().byte_range();
        self.insert(range.start, format!(" ::switches::flip({site}, "));
        self.visit_expr(condition);
        self.insert(range.end, ")");
    }

    /// Visits the body of a loop. If it ends with an assignment, the next iteration may move out of
    /// that variable, so the assignment can't be dropped.
    fn loop_body(&mut self, body: &syn::Block) {
        let Some((last, others)) = body.stmts.split_last() else { return };
        for statement in others {
            self.visit_stmt(statement);
        }

        match last {
            Stmt::Expr(Expr::Assign(_), _) => visit::visit_stmt(self, last),
            _ => self.visit_stmt(last),
        }
    }

    /// Whether the code still compiles if a mutant can skip this statement.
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
            // A binary expression used as a statement is a compound assignment such as `+=`.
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
fn has_let(condition: &Expr) -> bool {
    match condition {
        Expr::Let(_) => true,
        Expr::Binary(binary) => has_let(&binary.left) || has_let(&binary.right),
        _ => false,
    }
}

/// Whether an item is excluded from the simulator build.
fn is_excluded(attributes: &[Attribute]) -> bool {
    let lists = attributes.iter().filter_map(|attribute| attribute.meta.require_list().ok());
    lists.filter(|list| list.path.is_ident("cfg")).any(|list| {
        let text = list.tokens.to_string().replace(' ', "");
        text.contains("not(madsim)") || (text.contains("test") && !text.starts_with("not("))
    })
}

/// Whether to instrument a function. A `const fn` cannot call the switches.
fn is_instrumentable(attributes: &[Attribute], signature: &syn::Signature) -> bool {
    !is_excluded(attributes) && signature.constness.is_none()
}

impl<'ast> Visit<'ast> for Sites<'_> {
    fn visit_item(&mut self, item: &'ast Item) {
        match item {
            Item::Mod(module) if is_excluded(&module.attrs) => {}
            Item::Mod(module) if module.content.is_none() => {
                self.modules.push(module.ident.to_string());
            }
            Item::Fn(function) if !is_instrumentable(&function.attrs, &function.sig) => {}
            Item::Impl(block) if is_excluded(&block.attrs) => {}
            Item::Mod(_) | Item::Fn(_) | Item::Impl(_) | Item::Trait(_) => {
                visit::visit_item(self, item);
            }
            _ => {}
        }
    }

    fn visit_impl_item(&mut self, item: &'ast ImplItem) {
        if let ImplItem::Fn(method) = item
            && is_instrumentable(&method.attrs, &method.sig)
        {
            visit::visit_impl_item(self, item);
        }
    }

    /// Expressions in types are constants, so they get no switches.
    fn visit_type(&mut self, _: &'ast syn::Type) {}

    fn visit_arm(&mut self, arm: &'ast syn::Arm) {
        if let syn::Pat::Guard(pattern) = &arm.pat {
            self.condition(&pattern.guard);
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
                if let Some((_, otherwise)) = &branch.else_branch {
                    self.visit_expr(otherwise);
                }
            }
            Expr::While(while_loop) => {
                self.condition(&while_loop.cond);
                self.loop_body(&while_loop.body);
            }
            Expr::Loop(endless) => self.loop_body(&endless.body),
            _ => visit::visit_expr(self, expr),
        }
    }

    /// Rewrites `a < b` to `lt(site, &(a), &(b))`, and likewise `<=`, `>` and `>=`.
    fn visit_expr_binary(&mut self, binary: &'ast syn::ExprBinary) {
        let name = match binary.op {
            BinOp::Lt(_) => "lt",
            BinOp::Le(_) => "le",
            BinOp::Gt(_) => "gt",
            BinOp::Ge(_) => "ge",
            _ => return visit::visit_expr_binary(self, binary),
        };

        let range = binary.span().byte_range();
        let operator = binary.op.span().byte_range();
        let Some(site) = self.add("bound", binary, Some(operator.start)) else {
            return visit::visit_expr_binary(self, binary);
        };

        self.insert(range.start, format!(" ::switches::{name}({site}, &("));
        self.visit_expr(&binary.left);
        self.edits.push(Edit { range: operator, text: "), &(".into() });
        self.visit_expr(&binary.right);
        self.insert(range.end, "))");
    }
}
