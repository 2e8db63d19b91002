//! Prints types and signatures in a form that survives moves and renames.
//!
//! A workspace type gets its released name and any other type the last segment of its path.
//! Aliases, constants and `Self` are expanded. Parameter names and lifetimes other than `'static`
//! are dropped. Generic parameters are numbered: `T0` on a type, `I0` on an impl block and `U0` on
//! a function.

use std::cell::RefCell;
use std::collections::{BTreeSet, HashMap};

use quote::ToTokens;
use syn::{
    Expr, FnArg, GenericArgument, GenericParam, Generics, Item, Path, PathArguments, ReturnType,
    Signature, Type, TypeParamBound, WherePredicate,
};

use super::listing::UNNAMEABLE;
use super::resolve::{Target, resolve};
use super::tree::{Id, Namespace, Tree};

/// A workspace type or trait with its generic arguments.
#[derive(Clone, PartialEq, Eq, Hash)]
pub(super) struct Instance {
    pub(super) id: Id,
    pub(super) args: Vec<String>,
}

/// What all scopes share.
pub(super) struct Printer<'a> {
    pub(super) tree: &'a Tree,
    /// The released names of each definition, by generic arguments. The first match applies.
    pub(super) names: HashMap<Id, Vec<(Vec<String>, String)>>,
    /// The definitions printed so far, and whether each had a released name.
    pub(super) mentioned: RefCell<Vec<(Id, bool)>>,
}

/// A place in the source: a module and the values of the generic parameters.
#[derive(Clone)]
pub(super) struct Scope<'a> {
    printer: &'a Printer<'a>,
    module: Id,
    pub(super) params: HashMap<String, String>,
}

impl Printer<'_> {
    pub(super) fn scope(&self, module: Id) -> Scope<'_> {
        Scope {
            printer: self,
            module,
            params: HashMap::new(),
        }
    }

    /// The scope inside a definition.
    pub(super) fn enter(&self, id: Id, args: &[String]) -> Scope<'_> {
        let def = &self.tree.defs[id];
        let scope = self.scope(def.parent.unwrap_or(id));
        def.generics()
            .map_or(scope.clone(), |generics| scope.bind(generics, args))
    }

    /// Follows aliases and fills in default arguments. `None` unless the result is a workspace type
    /// or trait.
    pub(super) fn instantiate(&self, id: Id, args: &[String]) -> Option<Instance> {
        let def = &self.tree.defs[id];
        let scope = self.enter(id, args);
        match &def.item {
            Some(Item::Type(alias)) => scope.instance(&alias.ty),
            _ => Some(Instance {
                id,
                args: param_names(def.generics()?)
                    .map(|name| scope.params[&name].clone())
                    .collect(),
            }),
        }
    }

    /// Prints an instance. `constraints` are associated types such as `Item = u8`.
    pub(super) fn name(&self, Instance { id, args }: &Instance, constraints: &[String]) -> String {
        let mut names = self.names.get(id).into_iter().flatten();
        let released =
            names.find_map(|(pattern, name)| Some((name.clone(), unify(pattern, args, 'T')?)));
        self.mentioned.borrow_mut().push((*id, released.is_some()));
        let (name, args) = released.unwrap_or_else(|| {
            (
                format!("{UNNAMEABLE}{}", self.tree.defs[*id].name),
                args.clone(),
            )
        });
        name + &angled(&[&args, constraints].concat())
    }
}

impl Scope<'_> {
    /// Gives each parameter its argument, or else its default.
    pub(super) fn bind(mut self, generics: &Generics, args: &[String]) -> Self {
        for (index, name) in param_names(generics).enumerate() {
            let default = || {
                generics
                    .type_params()
                    .find(|param| param.ident == name)?
                    .default
                    .as_ref()
                    .map(|(_, ty)| self.ty(ty))
            };
            let value = args
                .get(index)
                .cloned()
                .or_else(default)
                .unwrap_or_else(|| "_".to_string());
            self.params.insert(name, value);
        }
        self
    }

    fn receiver(&self, receiver: &syn::Receiver) -> String {
        let ty: Type = match &receiver.kind {
            syn::ReceiverKind::Reference(_, lifetime, mutability) => {
                syn::parse_quote!(& #lifetime #mutability Self)
            }
            syn::ReceiverKind::Typed(_, ty) => (**ty).clone(),
            _ => syn::parse_quote!(Self),
        };
        let printed = self.ty(&ty);
        match printed.strip_suffix(self.params.get("Self").map_or("Self", String::as_str)) {
            Some(reference) => format!("{reference}self"),
            None => format!("self: {printed}"),
        }
    }

    /// `outer` holds the bounds of the impl block.
    pub(super) fn function(&self, sig: &Signature, outer: &BTreeSet<String>) -> String {
        let params = placeholders(&sig.generics, 'U');
        let scope = self.clone().bind(&sig.generics, &params);
        let inputs = sig.inputs.iter().map(|input| match input {
            FnArg::Receiver(receiver) => scope.receiver(receiver),
            FnArg::Typed(input) => scope.ty(&input.ty),
        });
        let qualifiers = [
            sig.constness.map(|_| "const "),
            sig.asyncness.map(|_| "async "),
            matches!(sig.safety, syn::Safety::Unsafe(_)).then_some("unsafe "),
        ];
        let qualifiers: String = qualifiers.into_iter().flatten().collect();
        let bounds = where_clause(&(&scope.predicates(&sig.generics) | outer));
        format!(
            "{qualifiers}fn{}{}{bounds}",
            angled(&params),
            scope.call(inputs, &sig.output)
        )
    }

    /// The bounds on the parameters that are still generic, whether inline or in a `where` clause.
    pub(super) fn predicates(&self, generics: &Generics) -> BTreeSet<String> {
        let inline = generics
            .type_params()
            .map(|param| (self.params[&param.ident.to_string()].clone(), &param.bounds));
        let clauses = generics
            .where_clause
            .iter()
            .flat_map(|clause| &clause.predicates)
            .filter_map(|predicate| match predicate {
                WherePredicate::Type(predicate) => {
                    Some((self.ty(&predicate.bounded_ty), &predicate.bounds))
                }
                _ => None,
            });
        let generic = inline
            .chain(clauses)
            .filter(|(subject, _)| is_generic(subject));
        generic
            .flat_map(|(subject, bounds)| {
                self.bounds(bounds)
                    .into_iter()
                    .map(move |bound| format!("{subject}: {bound}"))
            })
            .collect()
    }

    pub(super) fn bounds<'b>(
        &self,
        bounds: impl IntoIterator<Item = &'b TypeParamBound>,
    ) -> Vec<String> {
        let printed = bounds.into_iter().filter_map(|bound| match bound {
            TypeParamBound::Trait(bound) => {
                Some(bound.maybe.to_token_stream().to_string() + &self.path(&bound.path))
            }
            TypeParamBound::Lifetime(lifetime) if lifetime.ident == "static" => {
                Some(lifetime.to_string())
            }
            _ => None,
        });
        printed.collect::<BTreeSet<_>>().into_iter().collect()
    }

    pub(super) fn ty(&self, ty: &Type) -> String {
        match ty {
            Type::Path(path) => match &path.qself {
                Some(qself) => format!(
                    "{}::{}",
                    self.ty(&qself.ty),
                    segments(&path.path)[qself.position..].join("::")
                ),
                None => self.path(&path.path),
            },
            Type::Reference(reference) => {
                let lifetime = reference
                    .lifetime
                    .as_ref()
                    .filter(|lifetime| lifetime.ident == "static")
                    .map_or("", |_| "'static ");
                format!(
                    "&{lifetime}{}{}",
                    reference.mutability.map_or("", |_| "mut "),
                    self.ty(&reference.elem)
                )
            }
            Type::Ptr(pointer) => format!(
                "*{} {}",
                pointer.mutability.to_token_stream(),
                self.ty(&pointer.elem)
            ),
            Type::Slice(slice) => format!("[{}]", self.ty(&slice.elem)),
            Type::Array(array) => format!("[{}; {}]", self.ty(&array.elem), self.expr(&array.len)),
            Type::Tuple(tuple) => self.call(
                tuple.elems.iter().map(|ty| self.ty(ty)),
                &ReturnType::Default,
            ),
            Type::Paren(paren) => self.ty(&paren.elem),
            Type::Group(group) => self.ty(&group.elem),
            Type::ImplTrait(bounds) => format!("impl {}", self.bounds(&bounds.bounds).join(" + ")),
            Type::TraitObject(bounds) => format!("dyn {}", self.bounds(&bounds.bounds).join(" + ")),
            Type::FnPtr(function) => {
                let inputs = function.inputs.iter().map(|input| self.ty(&input.ty));
                format!(
                    "{}fn{}",
                    function.unsafety.map_or("", |_| "unsafe "),
                    self.call(inputs, &function.output)
                )
            }
            other => other.to_token_stream().to_string(),
        }
    }

    pub(super) fn path(&self, path: &Path) -> String {
        let mut segments = segments(path);
        if let Some(value) = self.params.get(&segments[0]) {
            segments[0] = value.clone();
            return segments.join("::");
        }
        let (args, constraints) = self.arguments(path);
        let name = match resolve(self.printer.tree, self.module, &segments, Namespace::Type) {
            Some(Target::Def(id)) => match (
                self.printer.instantiate(id, &args),
                &self.printer.tree.defs[id].item,
            ) {
                (Some(instance), _) => return self.printer.name(&instance, &constraints),
                (None, Some(Item::Type(alias))) => {
                    return self.printer.enter(id, &args).ty(&alias.ty);
                }
                (None, _) => segments.pop().unwrap_or_default(),
            },
            Some(Target::Opaque(name)) => name,
            None => segments.pop().unwrap_or_default(),
        };
        match path.segments.last().map(|last| &last.arguments) {
            Some(PathArguments::Parenthesized(call)) => {
                name + &self.call(
                    call.inputs.iter().map(|input| self.ty(&input.ty)),
                    &call.output,
                )
            }
            _ => name + &angled(&[args, constraints].concat()),
        }
    }

    pub(super) fn instance(&self, ty: &Type) -> Option<Instance> {
        if let Type::Group(group) = ty {
            return self.instance(&group.elem);
        }
        let Type::Path(syn::TypePath {
            qself: None, path, ..
        }) = ty
        else {
            return None;
        };
        let segments = segments(path);
        match resolve(self.printer.tree, self.module, &segments, Namespace::Type)? {
            Target::Def(id) if !self.params.contains_key(&segments[0]) => {
                self.printer.instantiate(id, &self.arguments(path).0)
            }
            _ => None,
        }
    }

    /// The generic arguments and the associated type constraints of the last segment.
    fn arguments(&self, path: &Path) -> (Vec<String>, Vec<String>) {
        let mut args = Vec::new();
        let mut constraints = Vec::new();
        if let Some(PathArguments::AngleBracketed(list)) =
            path.segments.last().map(|last| &last.arguments)
        {
            for argument in &list.args {
                match argument {
                    GenericArgument::Type(ty) => args.push(self.ty(ty)),
                    GenericArgument::Const(value) => args.push(self.expr(value)),
                    GenericArgument::AssocType(assoc) => {
                        constraints.push(format!("{} = {}", assoc.ident, self.ty(&assoc.ty)))
                    }
                    _ => {}
                }
            }
        }
        (args, constraints)
    }

    fn expr(&self, expr: &Expr) -> String {
        match expr {
            Expr::Path(path) => {
                if let Some(Target::Def(id)) = resolve(
                    self.printer.tree,
                    self.module,
                    &segments(&path.path),
                    Namespace::Value,
                ) && let Some(Item::Const(constant)) = &self.printer.tree.defs[id].item
                {
                    return self.printer.enter(id, &[]).expr(&constant.expr);
                }
                self.path(&path.path)
            }
            Expr::Binary(binary) => format!(
                "({} {} {})",
                self.expr(&binary.left),
                binary.op.to_token_stream(),
                self.expr(&binary.right)
            ),
            Expr::Group(group) => self.expr(&group.expr),
            Expr::Cast(syn::ExprCast { expr, .. }) | Expr::Paren(syn::ExprParen { expr, .. }) => {
                self.expr(expr)
            }
            other => other.to_token_stream().to_string(),
        }
    }

    fn call(&self, inputs: impl Iterator<Item = String>, output: &ReturnType) -> String {
        let inputs = inputs.collect::<Vec<_>>().join(", ");
        match output {
            ReturnType::Type(_, ty) => format!("({inputs}) -> {}", self.ty(ty)),
            ReturnType::Default => format!("({inputs})"),
        }
    }
}

/// Matches `args` against `pattern`, and returns the values of the pattern's placeholders that
/// start with `letter`, by number.
pub(super) fn unify(pattern: &[String], args: &[String], letter: char) -> Option<Vec<String>> {
    let mut values = Vec::new();
    for (expected, arg) in pattern.iter().zip(args) {
        match expected
            .strip_prefix(letter)
            .and_then(|number| number.parse::<usize>().ok())
        {
            Some(number) => {
                values.extend((values.len()..=number).map(|number| format!("{letter}{number}")));
                values[number] = arg.clone();
            }
            None if expected == arg => {}
            None => return None,
        }
    }
    Some(values)
}

pub(super) fn placeholders(generics: &Generics, letter: char) -> Vec<String> {
    (0..param_names(generics).count())
        .map(|number| format!("{letter}{number}"))
        .collect()
}

/// Whether a printed type depends on a generic parameter.
pub(super) fn is_generic(ty: &str) -> bool {
    ty.split(|char: char| !char.is_alphanumeric())
        .any(|word| matches!(word.as_bytes(), b"Self" | [b'T' | b'I' | b'U', b'0'..=b'9']))
}

pub(super) fn angled(args: &[String]) -> String {
    if args.is_empty() {
        String::new()
    } else {
        format!("<{}>", args.join(", "))
    }
}

pub(super) fn where_clause(predicates: &BTreeSet<String>) -> String {
    predicates
        .iter()
        .enumerate()
        .map(|(index, predicate)| {
            format!("{} {predicate}", if index == 0 { " where" } else { "," })
        })
        .collect()
}

fn param_names(generics: &Generics) -> impl Iterator<Item = String> {
    generics.params.iter().filter_map(|param| match param {
        GenericParam::Type(param) => Some(param.ident.to_string()),
        GenericParam::Const(param) => Some(param.ident.to_string()),
        GenericParam::Lifetime(_) => None,
    })
}

pub(super) fn segments(path: &Path) -> Vec<String> {
    path.leading_colon
        .iter()
        .map(|_| String::new())
        .chain(
            path.segments
                .iter()
                .map(|segment| segment.ident.to_string()),
        )
        .collect()
}
