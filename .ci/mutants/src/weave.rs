//! Inserts mutants into a source file, each behind a switch set by an environment variable (mutant
//! schemata: Untch, Offutt, Harrold, ISSTA 1993). `a + b` becomes `(if crate::__on(7) { a - b }
//! else { a + b })`.
//!
//! Constants and the functions that they call cannot have switches, so their mutants are built
//! separately. Every other `const fn` loses its `const`, and `impl Iterator` results are boxed.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Context as _, Result};
use proc_macro2::TokenStream;
use quote::{ToTokens as _, quote};
use syn::punctuated::Pair;
use syn::spanned::Spanned as _;
use syn::visit::Visit;
use syn::visit_mut::{self, VisitMut};
use syn::{BinOp, Block, Expr, ReturnType, Signature, Type, TypeParamBound, UnOp, parse_quote};

use crate::list::{Genre, Mutant, Position};

/// Code for the crate root that selects the active mutant or, if there is none, records which of
/// the `count` mutants a test reaches.
pub fn switchboard(count: usize) -> String {
    format!("const __COUNT: usize = {};{SWITCHBOARD}", count + 1)
}

const SWITCHBOARD: &str = r#"
#[doc(hidden)]
pub(crate) fn __on(mutant: usize) -> bool {
    use std::sync::OnceLock;
    use std::sync::atomic::{AtomicBool, Ordering};
    static ON: OnceLock<(usize, Option<String>)> = OnceLock::new();
    static SEEN: [AtomicBool; __COUNT] = [const { AtomicBool::new(false) }; __COUNT];
    let (on, seen) = ON.get_or_init(|| {
        let on = std::env::var("MUTANT").ok().and_then(|number| number.parse().ok());
        (on.unwrap_or(0), std::env::var("MUTANTS_SEEN").ok())
    });
    if let Some(path) = seen
        && !SEEN[mutant].load(Ordering::Relaxed)
        && !SEEN[mutant].swap(true, Ordering::Relaxed)
    {
        use std::io::Write as _;
        let file = std::fs::OpenOptions::new().create(true).append(true).open(path);
        let line = format!("{mutant}\n");
        file.and_then(|mut file| file.write_all(line.as_bytes())).expect("the list of mutants seen");
    }
    *on == mutant
}
"#;

/// Constraints learned from compile errors.
#[derive(Debug, Default)]
pub struct Fixed {
    /// Functions that constants call, by the paths in the compiler's messages.
    pub constant: BTreeSet<String>,
    /// Whether boxing iterators is disabled.
    pub unboxed: bool,
}

impl Fixed {
    fn is_constant(&self, owner: Option<&str>, name: &str) -> bool {
        self.constant.iter().any(|path| {
            let mut parts = path.rsplit("::");
            parts.next() == Some(name) && owner.is_none_or(|owner| path.contains(owner))
        })
    }
}

/// A file with its mutants inserted.
pub struct Woven {
    /// The new source.
    pub source: String,
    /// The numbers of the inserted mutants.
    pub numbers: BTreeSet<usize>,
}

/// Puts `mutants` of one file into it.
pub fn weave(source: &str, mutants: &[(usize, &Mutant)], fixed: &Fixed) -> Result<Woven> {
    let mut file = syn::parse_file(source).context("cannot parse it")?;
    let mut places = BTreeMap::<_, Vec<_>>::new();
    for (number, mutant) in mutants {
        let replacement = mutant.replacement.parse::<TokenStream>();
        let replacement =
            replacement.map_err(|error| anyhow::anyhow!("{}: {error}", mutant.name))?;
        places.entry((mutant.span.start, mutant.genre)).or_default().push((*number, replacement));
    }
    let mut weaver = Weaver { fixed, owner: None, places, numbers: BTreeSet::new() };
    weaver.visit_file_mut(&mut file);
    Ok(Woven { source: file.into_token_stream().to_string(), numbers: weaver.numbers })
}

struct Weaver<'f> {
    fixed: &'f Fixed,
    /// The type of the enclosing `impl`.
    owner: Option<String>,
    places: BTreeMap<(Position, Genre), Vec<(usize, TokenStream)>>,
    numbers: BTreeSet<usize>,
}

type Here = Vec<(usize, TokenStream)>;

impl Weaver<'_> {
    fn at(&mut self, span: proc_macro2::Span, genre: Genre) -> Here {
        let here = self.places.remove(&(span.start().into(), genre)).unwrap_or_default();
        self.numbers.extend(here.iter().map(|(number, _)| *number));
        here
    }

    fn function(&mut self, sig: &mut Signature, block: &mut Block) {
        if self.fixed.is_constant(self.owner.as_deref(), &sig.ident.to_string()) {
            return;
        }
        let before = self.numbers.len();
        self.body(sig, block);
        if self.numbers.len() > before {
            sig.constness = None;
        }
    }

    fn body(&mut self, sig: &Signature, block: &mut Block) {
        let hidden = hidden_iterator(sig);
        if hidden.is_some() && (self.fixed.unboxed || returns_early(block)) {
            self.visit_block_mut(block);
            return;
        }
        let first = block.stmts.first().map(|first| first.span());
        let here = first.map(|span| self.at(span, Genre::FnValue)).unwrap_or_default();
        self.visit_block_mut(block);
        if let Some(bounds) = hidden.filter(|_| !here.is_empty()) {
            let switches = here.into_iter().map(|(number, value)| {
                quote!(if crate::__on(#number) { Box::new(#value) as Box<dyn #bounds> } else)
            });
            *block = parse_quote!({ #(#switches)* { Box::new(#block) as Box<dyn #bounds> } });
            return;
        }
        for (number, value) in here.into_iter().rev() {
            block.stmts.insert(0, parse_quote!(if crate::__on(#number) { return #value; }));
        }
    }
}

/// The bounds of a function's `impl Iterator` result.
fn hidden_iterator(sig: &Signature) -> Option<TokenStream> {
    let ReturnType::Type(_, given) = &sig.output else { return None };
    let Type::ImplTrait(hidden) = &**given else { return None };
    let is_iterator = |bound: &TypeParamBound| match bound {
        TypeParamBound::Trait(named) => {
            named.path.segments.last().is_some_and(|last| last.ident == "Iterator")
        }
        _ => false,
    };
    let bounds = &hidden.bounds;
    let lifetime = bounds.iter().any(|bound| matches!(bound, TypeParamBound::Lifetime(_)));
    let lifetime = if lifetime { quote!() } else { quote!(+ '_) };
    bounds.iter().any(is_iterator).then(|| quote!(#bounds #lifetime))
}

/// Whether a function has an early return.
fn returns_early(block: &Block) -> bool {
    struct Returns(bool);
    impl<'ast> Visit<'ast> for Returns {
        fn visit_expr_return(&mut self, _: &'ast syn::ExprReturn) {
            self.0 = true;
        }
        fn visit_expr_closure(&mut self, _: &'ast syn::ExprClosure) {}
    }
    let mut returns = Returns(false);
    returns.visit_block(block);
    returns.0
}

/// An expression that evaluates to the active mutant, or else to `original`.
fn switched(original: Expr, here: Here, make: impl Fn(TokenStream) -> TokenStream) -> Expr {
    if here.is_empty() {
        return original;
    }
    let switches = here.into_iter().map(|(number, replacement)| {
        let made = make(replacement);
        quote!(if crate::__on(#number) { #made } else)
    });
    parse_quote!((#(#switches)* { #original }))
}

fn has_let(expr: &Expr) -> bool {
    match expr {
        Expr::Let(_) => true,
        Expr::Binary(both) => has_let(&both.left) || has_let(&both.right),
        _ => false,
    }
}

impl VisitMut for Weaver<'_> {
    fn visit_item_fn_mut(&mut self, item: &mut syn::ItemFn) {
        self.function(&mut item.sig, &mut item.block);
    }

    fn visit_item_impl_mut(&mut self, item: &mut syn::ItemImpl) {
        let owner = match &*item.self_ty {
            Type::Path(named) => named.path.segments.last().map(|last| last.ident.to_string()),
            _ => None,
        };
        let before = std::mem::replace(&mut self.owner, owner);
        visit_mut::visit_item_impl_mut(self, item);
        self.owner = before;
    }

    fn visit_impl_item_fn_mut(&mut self, item: &mut syn::ImplItemFn) {
        self.function(&mut item.sig, &mut item.block);
    }

    fn visit_trait_item_fn_mut(&mut self, item: &mut syn::TraitItemFn) {
        if let Some(block) = &mut item.default {
            self.function(&mut item.sig, block);
        }
    }

    // Skip compile-time code.
    fn visit_item_const_mut(&mut self, _: &mut syn::ItemConst) {}
    fn visit_impl_item_const_mut(&mut self, _: &mut syn::ImplItemConst) {}
    fn visit_trait_item_const_mut(&mut self, _: &mut syn::TraitItemConst) {}
    fn visit_item_static_mut(&mut self, _: &mut syn::ItemStatic) {}
    fn visit_expr_const_mut(&mut self, _: &mut syn::ExprConst) {}
    fn visit_type_mut(&mut self, _: &mut syn::Type) {}
    fn visit_generic_argument_mut(&mut self, _: &mut syn::GenericArgument) {}
    fn visit_variant_mut(&mut self, _: &mut syn::Variant) {}
    fn visit_pat_mut(&mut self, _: &mut syn::Pat) {}
    fn visit_expr_repeat_mut(&mut self, repeat: &mut syn::ExprRepeat) {
        self.visit_expr_mut(&mut repeat.expr);
    }

    fn visit_expr_mut(&mut self, expr: &mut Expr) {
        match expr {
            Expr::Binary(both) if !has_let(&both.left) && !has_let(&both.right) => {
                let here = self.at(both.op.span(), Genre::BinaryOperator);
                visit_mut::visit_expr_mut(self, expr);
                let Expr::Binary(both) = expr.clone() else { unreachable!() };
                let (left, right) = (both.left, both.right);
                let op = |op: TokenStream| quote!((#left) #op (#right));
                *expr = switched(expr.clone(), here, op);
            }
            Expr::Unary(unary) if matches!(unary.op, UnOp::Not(_) | UnOp::Neg(_)) => {
                let here = self.at(unary.op.span(), Genre::UnaryOperator);
                visit_mut::visit_expr_mut(self, expr);
                let Expr::Unary(unary) = expr.clone() else { unreachable!() };
                let inner = unary.expr;
                *expr = switched(expr.clone(), here, |_nothing| quote!(#inner));
            }
            Expr::Struct(literal) if literal.rest.is_some() => {
                let here = literal.fields.iter().map(|field| (field.member.clone(), field.span()));
                let here = here.collect::<Vec<_>>().into_iter();
                let here = here
                    .map(|(member, span)| (member, self.at(span, Genre::StructField)))
                    .collect::<Vec<_>>();
                visit_mut::visit_expr_mut(self, expr);
                let Expr::Struct(literal) = expr.clone() else { unreachable!() };
                for (member, here) in here {
                    let mut without = literal.clone();
                    let others = without.fields.into_iter().filter(|field| field.member != member);
                    without.fields =
                        others.map(|field| Pair::Punctuated(field, parse_quote!(,))).collect();
                    *expr = switched(expr.clone(), here, |_nothing| quote!(#without));
                }
            }
            Expr::Match(_) => self.matching(expr),
            _ => visit_mut::visit_expr_mut(self, expr),
        }
    }
}

impl Weaver<'_> {
    fn matching(&mut self, expr: &mut Expr) {
        let Expr::Match(whole) = expr else { unreachable!() };
        let mut here = Vec::new();
        for arm in &whole.arms {
            let away = self.at(arm.span(), Genre::MatchArm);
            let guard = arm.guard.as_ref().filter(|(_, guard)| !has_let(guard));
            let guard = guard.map(|(_, guard)| guard.span());
            here.push((away, guard.map(|span| self.at(span, Genre::MatchArmGuard))));
        }
        visit_mut::visit_expr_mut(self, expr);
        let Expr::Match(whole) = expr else { unreachable!() };
        for (arm, (away, guards)) in whole.arms.iter_mut().zip(here) {
            if let (Some((_, guard)), Some(guards)) = (&mut arm.guard, guards) {
                **guard = switched((**guard).clone(), guards, |value| value);
            }
            for (number, _nothing) in away {
                arm.guard = Some((parse_quote!(if), parse_quote!(!crate::__on(#number))));
            }
        }
    }
}

/// The position of each inserted mutant, for attributing compile errors.
pub fn regions(source: &str) -> Result<Vec<(usize, Position, Position)>> {
    let mut finder = Finder(Vec::new());
    finder.visit_file(&syn::parse_file(source).context("cannot parse what was woven")?);
    Ok(finder.0)
}

struct Finder(Vec<(usize, Position, Position)>);

impl<'ast> Visit<'ast> for Finder {
    fn visit_expr_if(&mut self, node: &'ast syn::ExprIf) {
        if let Expr::Call(call) = &*node.cond
            && let Expr::Path(path) = &*call.func
            && path.path.segments.last().is_some_and(|last| last.ident == "__on")
            && let Some(Expr::Lit(syn::ExprLit { lit: syn::Lit::Int(number), .. })) =
                call.args.first()
            && let Ok(number) = number.base10_parse()
        {
            let span = node.then_branch.span();
            self.0.push((number, span.start().into(), span.end().into()));
        }
        syn::visit::visit_expr_if(self, node);
    }
}

/// Whether the mutant is in a let chain, where `&&` cannot become `||`.
pub fn in_let_chain(source: &str, mutant: &Mutant) -> Result<bool> {
    struct Chains(Position, bool);
    impl<'ast> Visit<'ast> for Chains {
        fn visit_expr_binary(&mut self, both: &'ast syn::ExprBinary) {
            let here = Position::from(both.op.span().start()) == self.0;
            let and = matches!(both.op, BinOp::And(_));
            self.1 |= here && and && (has_let(&both.left) || has_let(&both.right));
            syn::visit::visit_expr_binary(self, both);
        }
    }
    let mut chains = Chains(mutant.span.start, false);
    chains.visit_file(&syn::parse_file(source).context("cannot parse it")?);
    Ok(chains.1)
}
