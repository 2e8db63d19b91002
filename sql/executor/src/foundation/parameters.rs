//! The run-time parameters that never change a result: those that tune the planner here or in
//! PostgreSQL, and those that describe the server. A session stores only the ones that it changes.

use std::collections::BTreeMap;
use std::sync::LazyLock;

use super::settings::parse_bool;

/// A name and a multiple of the smallest unit.
type Unit = (&'static str, i64);

/// Who may change a parameter, under the names of `pg_settings.context`.
pub(super) const USER: &str = "user";
pub(super) const SUPERUSER: &str = "superuser";
pub(super) const INTERNAL: &str = "internal";

const NO_EFFECT: &str = "Accepted for compatibility, without effect.";

/// The category, the description, who may change them, and a list of `name type=default`. A type is
/// `bool`, `int`, `real`, `text`, the unit of an integer, or choices separated by `|`.
const GROUPS: &[(&str, &str, &str, &str)] = &[
    (
        "Query Tuning",
        "Tunes the planner.",
        USER,
        "debug_collation_version text=, debug_distribute_plans bool=off, \
         debug_serialize_plans bool=off, \
         enable_cardinality_feedback bool=on, enable_columnar_cache bool=on, \
         enable_decorrelation bool=on, enable_distributed_queries bool=on, enable_hashagg bool=on, \
         enable_hashjoin bool=on, enable_incremental_sort bool=on, enable_nestloop bool=on, \
         enable_programs bool=on, \
         enable_sort bool=on, enable_vectorization bool=on, max_parallel_workers_per_gather int=8, \
         min_columnar_table_rows real=256, min_distributed_rows real=10000, \
         min_parallel_table_rows real=100000, \
         plan_cache_mode auto|force_generic_plan|force_custom_plan=auto",
    ),
    (
        "Resource Usage",
        "Limits what one sort or hash join uses.",
        USER,
        "temp_file_limit kB=-1, work_mem kB=256MB",
    ),
    (
        "Query Tuning",
        NO_EFFECT,
        USER,
        "constraint_exclusion partition|on|off=partition, cpu_index_tuple_cost real=0.005, \
         cpu_operator_cost real=0.0025, cpu_tuple_cost real=0.01, cursor_tuple_fraction real=0.1, \
         default_statistics_target int=100, effective_cache_size 8kB=4GB, \
         enable_async_append bool=on, enable_gathermerge bool=on, enable_indexonlyscan bool=on, \
         enable_material bool=on, enable_memoize bool=on, enable_mergejoin bool=on, \
         enable_parallel_append bool=on, enable_parallel_hash bool=on, \
         enable_partition_pruning bool=on, enable_partitionwise_aggregate bool=off, \
         enable_partitionwise_join bool=off, enable_tidscan bool=on, \
         force_parallel_mode off|on|regress=off, from_collapse_limit int=8, geqo bool=on, \
         geqo_effort int=5, geqo_generations int=0, geqo_pool_size int=0, geqo_seed real=0, \
         geqo_selection_bias real=2, geqo_threshold int=12, gin_fuzzy_search_limit int=0, \
         jit_above_cost real=100000, jit_expressions bool=on, jit_inline_above_cost real=500000, \
         jit_optimize_above_cost real=500000, jit_tuple_deforming bool=on, \
         join_collapse_limit int=8, min_parallel_index_scan_size 8kB=512kB, \
         min_parallel_table_scan_size 8kB=8MB, parallel_leader_participation bool=on, \
         parallel_setup_cost real=1000, parallel_tuple_cost real=0.1, \
         random_page_cost real=4, \
         recursive_worktable_factor real=10, seq_page_cost real=1, synchronize_seqscans bool=on",
    ),
    (
        "Resource Usage",
        NO_EFFECT,
        USER,
        "backend_flush_after 8kB=0, default_toast_compression pglz|lz4=pglz, \
         effective_io_concurrency int=1, gin_pending_list_limit kB=4MB, hash_mem_multiplier \
         real=2, \
         maintenance_io_concurrency int=10, maintenance_work_mem kB=64MB, \
         max_parallel_maintenance_workers int=2, max_parallel_workers int=8, temp_buffers 8kB=8MB, \
         temp_tablespaces text=, vacuum_cost_delay real=0, vacuum_cost_limit int=200, \
         vacuum_cost_page_dirty int=20, vacuum_cost_page_hit int=1, vacuum_cost_page_miss int=2",
    ),
    (
        "Connections and Authentication",
        NO_EFFECT,
        USER,
        "client_connection_check_interval ms=0, tcp_keepalives_count int=0, \
         tcp_keepalives_idle s=0, tcp_keepalives_interval s=0, tcp_user_timeout ms=0",
    ),
    (
        "Reporting and Logging",
        NO_EFFECT,
        USER,
        "debug_pretty_print bool=on, debug_print_parse bool=off, debug_print_plan bool=off, \
         debug_print_rewritten bool=off, log_parameter_max_length_on_error B=0, \
         stats_fetch_consistency none|cache|snapshot=none",
    ),
    (
        "Reporting and Logging",
        NO_EFFECT,
        SUPERUSER,
        "compute_query_id auto|regress|on|off=auto, deadlock_timeout ms=1s, log_duration bool=off, \
         log_error_verbosity terse|default|verbose=default, log_executor_stats bool=off, \
         log_lock_waits bool=off, log_min_duration_sample ms=-1, log_min_duration_statement ms=-1, \
         log_min_error_statement level=error, log_min_messages level=warning, \
         log_parameter_max_length B=-1, log_parser_stats bool=off, log_planner_stats bool=off, \
         log_statement none|ddl|mod|all=none, log_statement_sample_rate real=1, \
         log_statement_stats bool=off, log_temp_files kB=-1, log_transaction_sample_rate real=0, \
         max_stack_depth kB=2MB, track_activities bool=on, track_counts bool=off, \
         track_functions none|pl|all=none, track_io_timing bool=off",
    ),
    (
        "Preset Options",
        "Describes the server.",
        INTERNAL,
        "authentication_timeout s=1min, cluster_name text=, data_checksums bool=off, \
         debug_assertions bool=off, listen_addresses text=, log_timezone text=UTC, \
         max_connections int=0, max_function_args int=100, port int=0, \
         superuser_reserved_connections int=0, track_activity_query_size B=1kB",
    ),
];

const LEVELS: &str = "debug5|debug4|debug3|debug2|debug1|info|notice|warning|error|log|fatal|panic";

/// Units from the largest, each with its size in the smallest. `8kB` is never written in a value.
const SIZE_UNITS: &[(&str, i64)] = &[
    ("TB", 1 << 40),
    ("GB", 1 << 30),
    ("MB", 1 << 20),
    ("8kB", 8 << 10),
    ("kB", 1 << 10),
    ("B", 1),
];
const TIME_UNITS: &[(&str, i64)] = &[
    ("d", 86_400_000),
    ("h", 3_600_000),
    ("min", 60_000),
    ("s", 1000),
    ("ms", 1),
];

#[derive(Clone)]
pub(super) struct Parameter {
    pub(super) category: &'static str,
    pub(super) description: &'static str,
    pub(super) context: &'static str,
    pub(super) ty: String,
    pub(super) default: &'static str,
}

pub(super) static PARAMETERS: LazyLock<BTreeMap<&str, Parameter>> = LazyLock::new(|| {
    let mut all = BTreeMap::new();
    for &(category, description, context, list) in GROUPS {
        for declaration in list.split(", ") {
            let (name, rest) = declaration.split_once(' ').expect("a parameter has a type");
            let (ty, default) = rest.split_once('=').expect("a parameter has a default");
            let ty = if ty == "level" { LEVELS } else { ty }.to_owned();
            all.insert(
                name,
                Parameter {
                    category,
                    description,
                    context,
                    ty,
                    default,
                },
            );
        }
    }
    all
});

/// A row of `pg_settings`.
#[allow(missing_docs, reason = "the fields are those of the view")]
pub struct Description {
    pub name: String,
    pub setting: String,
    pub unit: Option<&'static str>,
    pub category: &'static str,
    pub short_desc: &'static str,
    pub context: &'static str,
    pub vartype: &'static str,
    pub source: &'static str,
    pub enumvals: Vec<String>,
    pub boot_val: String,
    pub reset_val: String,
}

impl Parameter {
    /// Validates a value and returns the spelling that `SHOW` prints.
    pub(super) fn normalize(&self, value: &str) -> Option<String> {
        let lower = value.to_lowercase();
        let number = || {
            value
                .trim()
                .parse::<f64>()
                .ok()
                .filter(|number| number.is_finite())
        };
        match self.ty.as_str() {
            "text" => Some(value.to_owned()),
            "bool" => parse_bool(value).map(|is_on| if is_on { "on" } else { "off" }.to_owned()),
            "real" => number().map(|number| number.to_string()),
            "int" => number().map(|number| (number.round() as i64).to_string()),
            choices if choices.contains('|') => choices
                .split('|')
                .any(|choice| choice == lower)
                .then_some(lower),
            _ => self
                .in_base_unit(value)
                .and_then(|amount| self.in_largest_unit(amount)),
        }
    }

    /// The family of its base unit, and that unit.
    fn unit(&self) -> Option<(&'static [Unit], Unit)> {
        [SIZE_UNITS, TIME_UNITS]
            .into_iter()
            .find_map(|family| Some((family, *family.iter().find(|(name, _)| *name == self.ty)?)))
    }

    fn in_base_unit(&self, value: &str) -> Option<i64> {
        let (family, (_, base)) = self.unit()?;
        let (number, unit) = value.split_at(value.find(char::is_alphabetic).unwrap_or(value.len()));
        let scale = if unit.is_empty() {
            base
        } else {
            family.iter().find(|(name, _)| *name == unit.trim())?.1
        };
        let amount = number.trim().parse::<f64>().ok()? * scale as f64 / base as f64;
        (-1.0..=f64::from(i32::MAX))
            .contains(&amount)
            .then_some(amount.round() as i64)
    }

    fn in_largest_unit(&self, amount: i64) -> Option<String> {
        if amount <= 0 {
            return Some(amount.to_string());
        }
        let (family, (_, base)) = self.unit()?;
        let total = amount * base;
        let (name, scale) = family
            .iter()
            .find(|(name, scale)| *name != "8kB" && total % scale == 0)?;
        Some(format!("{}{name}", total / scale))
    }

    pub(super) fn describe(
        &self,
        name: &str,
        value: &str,
        reset: &str,
        source: &'static str,
    ) -> Description {
        let bare = |value: &str| {
            self.in_base_unit(value)
                .map_or_else(|| value.to_owned(), |amount| amount.to_string())
        };
        let is_enum = self.ty.contains('|');
        let vartype = match self.ty.as_str() {
            "bool" => "bool",
            "real" => "real",
            "text" => "string",
            _ if is_enum => "enum",
            _ => "integer",
        };
        Description {
            name: name.to_owned(),
            setting: bare(value),
            unit: self.unit().map(|(_, (name, _))| name),
            category: self.category,
            short_desc: self.description,
            context: self.context,
            vartype,
            source,
            enumvals: self
                .ty
                .split('|')
                .filter(|choice| is_enum && !choice.is_empty())
                .map(str::to_owned)
                .collect(),
            boot_val: bare(self.default),
            reset_val: bare(reset),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_default_is_in_its_normal_form() {
        for (name, parameter) in PARAMETERS.iter() {
            assert_eq!(
                parameter.normalize(parameter.default).as_deref(),
                Some(parameter.default),
                "{name}"
            );
        }
    }
}
