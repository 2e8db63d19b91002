//! The released functions and aggregates.

use std::hash::{Hash, Hasher};

use super::{EnvAdapter, Released, all_from_internal, all_to_internal};
use crate::internal::{self, FrameExclusion};
use crate::{Datum, Env, FunctionKind, Result, Type, Volatility};

/// The rows of a set-returning function, produced on demand.
pub type Rows = Box<dyn Iterator<Item = Result<Vec<Datum>>> + Send>;

/// A function or operator, resolved for particular argument types.
#[derive(Clone, Debug)]
pub struct Function {
    /// The name or operator symbol.
    pub name: &'static str,
    /// The types to which the caller must cast the arguments.
    pub args: Vec<Type>,
    /// The result type.
    pub ret: Type,
    /// How it is evaluated.
    pub kind: FunctionKind,
    /// Whether a NULL argument makes the result NULL.
    pub strict: bool,
    /// Whether results can be reused.
    pub volatility: Volatility,
    /// That of a window call, for which the released `WindowCall` has no field.
    #[doc(hidden)]
    pub exclusion: FrameExclusion,
    /// As it was resolved. A program may have changed the other fields since.
    resolved: internal::Function,
}

/// The state of an aggregate function for one group.
#[derive(Clone, Debug)]
pub struct Accumulator(internal::Accumulator);

/// Chooses the overload of a function for these argument types.
pub fn resolve_function(name: &str, args: &[Type]) -> Result<Function> {
    let function = internal::resolve_function(name, args)?;
    Ok(Function::from_internal(&function))
}

/// Chooses the overload of an operator for one or two operand types.
pub fn resolve_operator(symbol: &str, args: &[Type]) -> Result<Function> {
    let function = internal::resolve_operator(symbol, args)?;
    Ok(Function::from_internal(&function))
}

impl Released for Function {
    type Internal = internal::Function;

    fn to_internal(&self) -> internal::Function {
        let mut function = self.resolved.clone();
        function.name = self.name;
        function.args.clone_from(&self.args);
        function.ret = self.ret;
        function.kind = self.kind;
        function.strict = self.strict;
        function.volatility = self.volatility;
        function
    }

    fn from_internal(function: &internal::Function) -> Self {
        Self {
            name: function.name,
            args: all_from_internal(&function.args),
            ret: Type::from_internal(&function.ret),
            kind: function.kind,
            strict: function.strict,
            volatility: function.volatility,
            exclusion: FrameExclusion::NoOthers,
            resolved: function.clone(),
        }
    }
}

impl Function {
    /// Evaluates a scalar function.
    pub fn call(&self, args: &[Datum], env: &dyn Env) -> Result<Datum> {
        let args = all_to_internal(args);
        let result = self.to_internal().call(&args, &EnvAdapter(env))?;
        Ok(Datum::from_internal(&result))
    }

    /// Whether this is a comparison operator that agrees with the order of [`Datum`], and so with
    /// indexes.
    pub fn is_plain_comparison(&self) -> bool {
        self.resolved.is_plain_comparison()
    }

    /// Evaluates a set-returning function.
    pub fn rows(&self, args: &[Datum], env: &dyn Env) -> Result<Rows> {
        let args = all_to_internal(args);
        let rows = self.to_internal().rows(&args, &EnvAdapter(env))?;
        Ok(Box::new(rows.map(|row| Ok(all_from_internal(&row?)))))
    }

    /// The names and types of the columns of [`Function::rows`].
    pub fn columns(&self) -> Vec<(&'static str, Type)> {
        self.to_internal().columns()
    }

    /// Starts a group of an aggregate function.
    pub fn accumulator(&self) -> Accumulator {
        Accumulator(self.to_internal().accumulator())
    }
}

impl PartialEq for Function {
    fn eq(&self, other: &Self) -> bool {
        self.exclusion == other.exclusion && self.to_internal() == other.to_internal()
    }
}

impl Eq for Function {}

impl Hash for Function {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.to_internal().hash(state);
    }
}

impl Accumulator {
    /// Adds the arguments of one row.
    pub fn update(&mut self, args: &[Datum], env: &dyn Env) -> Result<()> {
        self.0.update(&all_to_internal(args), &EnvAdapter(env))
    }

    /// The result for the rows so far.
    pub fn finish(&self, env: &dyn Env) -> Result<Datum> {
        Ok(Datum::from_internal(&self.0.finish(&EnvAdapter(env))?))
    }

    /// The state as a value, for [`Self::merge`].
    pub fn state(&self) -> Datum {
        Datum::from_internal(&self.0.state())
    }

    /// Adds the rows of another accumulator's [`Self::state`].
    pub fn merge(&mut self, state: &Datum) -> Result<()> {
        self.0.merge(&state.to_internal())
    }

    /// Approximate bytes of memory.
    pub fn memory_size(&self) -> usize {
        self.0.memory_size()
    }
}
