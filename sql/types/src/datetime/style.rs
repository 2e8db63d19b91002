//! The settings `DateStyle` and `IntervalStyle`, and output in each of their formats.

use std::fmt;

use chrono::Datelike;

use super::{
    Civil, HOUR, Interval, MINUTE, MONTHS, SECOND, TimeZone, WEEKDAYS, format_date, format_time,
    format_timestamp, is_finite, split,
};

/// The `DateStyle` setting.
#[derive(Clone, Copy, Default, PartialEq)]
pub struct DateStyle {
    format: DateFormat,
    /// Also decides how an ambiguous date is read.
    pub(super) order: DateOrder,
}

#[derive(Clone, Copy, Debug, Default, PartialEq)]
enum DateFormat {
    #[default]
    Iso,
    Sql,
    Postgres,
    German,
}

#[derive(Clone, Copy, Default, PartialEq)]
pub(super) enum DateOrder {
    #[default]
    Mdy,
    Dmy,
    Ymd,
}

impl DateStyle {
    /// Applies a value of the setting, which may give only the format or the order. `None` if a
    /// word is unknown or contradicts another.
    pub fn changed(self, setting: &str) -> Option<Self> {
        fn choose<T: Copy + PartialEq>(choice: &mut Option<T>, value: T) -> Option<()> {
            (*choice.get_or_insert(value) == value).then_some(())
        }
        let mut format = None;
        let mut order = None;
        let mut unchanged = self;
        for word in setting.to_ascii_lowercase().split(',') {
            match word.trim().trim_matches('"') {
                "iso" => choose(&mut format, DateFormat::Iso)?,
                "sql" => choose(&mut format, DateFormat::Sql)?,
                "postgres" | "postgresql" => choose(&mut format, DateFormat::Postgres)?,
                "german" => {
                    unchanged.order = DateOrder::Dmy;
                    choose(&mut format, DateFormat::German)?;
                }
                "ymd" => choose(&mut order, DateOrder::Ymd)?,
                "dmy" | "euro" | "european" => choose(&mut order, DateOrder::Dmy)?,
                "mdy" | "us" | "noneuro" | "noneuropean" => choose(&mut order, DateOrder::Mdy)?,
                "default" => unchanged = Self::default(),
                _ => return None,
            }
        }
        Some(Self {
            format: format.unwrap_or(unchanged.format),
            order: order.unwrap_or(unchanged.order),
        })
    }

    pub(crate) fn date(self, days: i32) -> String {
        if self.format == DateFormat::Iso || matches!(days, i32::MIN | i32::MAX) {
            return format_date(days);
        }
        let date = Civil::from_days(days.into());
        self.numeric_date(&date) + date.year_of_era().1
    }

    fn numeric_date(self, date: &Civil) -> String {
        let (separator, is_day_first) = match self.format {
            DateFormat::German => ('.', true),
            DateFormat::Sql => ('/', self.order == DateOrder::Dmy),
            _ => ('-', self.order == DateOrder::Dmy),
        };
        let (first, second) = if is_day_first {
            (date.day, date.month)
        } else {
            (date.month, date.day)
        };
        let (year, _) = date.year_of_era();
        format!("{first:02}{separator}{second:02}{separator}{year:04}")
    }

    pub(crate) fn timestamp(self, micros: i64, zone: Option<TimeZone>) -> String {
        if self.format == DateFormat::Iso || !is_finite(micros) {
            return format_timestamp(micros, zone, false);
        }
        let (days, time) = split(zone.unwrap_or_default().to_local(micros));
        let date = Civil::from_days(days);
        let time = format_time(time.unsigned_abs());
        let zone = zone.map_or(String::new(), |zone| {
            format!(" {}", zone.abbreviation_at(micros))
        });
        let (year, era) = date.year_of_era();
        if self.format != DateFormat::Postgres {
            return format!("{} {time}{zone}{era}", self.numeric_date(&date));
        }
        let weekday = &WEEKDAYS[date.in_cycle.weekday().num_days_from_sunday() as usize][..3];
        let month = &MONTHS[date.month as usize - 1][..3];
        let day = match self.order {
            DateOrder::Dmy => format!("{:02} {month}", date.day),
            _ => format!("{month} {:02}", date.day),
        };
        format!("{weekday} {day} {time} {year:04}{zone}{era}")
    }
}

impl fmt::Display for DateStyle {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let format = match self.format {
            DateFormat::Iso => "ISO",
            DateFormat::Sql => "SQL",
            DateFormat::Postgres => "Postgres",
            DateFormat::German => "German",
        };
        let order = match self.order {
            DateOrder::Mdy => "MDY",
            DateOrder::Dmy => "DMY",
            DateOrder::Ymd => "YMD",
        };
        write!(f, "{format}, {order}")
    }
}

/// The `IntervalStyle` setting.
#[derive(Clone, Copy, Default, PartialEq)]
pub enum IntervalStyle {
    /// `1 day 02:00:00`
    #[default]
    Postgres,
    /// `@ 1 day 2 hours`
    PostgresVerbose,
    /// `1 2:00:00`
    SqlStandard,
    /// `P1DT2H`
    Iso8601,
}

impl IntervalStyle {
    /// The style of a valid value of the setting.
    pub fn named(setting: &str) -> Self {
        match setting {
            "postgres_verbose" => Self::PostgresVerbose,
            "sql_standard" => Self::SqlStandard,
            "iso_8601" => Self::Iso8601,
            _ => Self::Postgres,
        }
    }

    pub(crate) fn interval(self, interval: Interval) -> String {
        match self {
            Self::Postgres => interval.to_string(),
            Self::PostgresVerbose => verbose(interval),
            Self::SqlStandard => sql_standard(interval),
            Self::Iso8601 => interval.to_iso_8601(),
        }
    }
}

/// The sign of the first part becomes `ago`, which negates the others too.
fn verbose(interval: Interval) -> String {
    let micros = interval.micros;
    let parts = [
        (i64::from(interval.months / 12), 1, "year"),
        (i64::from(interval.months % 12), 1, "mon"),
        (i64::from(interval.days), 1, "day"),
        (micros / HOUR, 1, "hour"),
        (micros % HOUR / MINUTE, 1, "min"),
        (micros % MINUTE, SECOND, "sec"),
    ];
    let mut present = parts.into_iter().filter(|part| part.0 != 0).peekable();
    let Some(sign) = present.peek().map(|first| first.0.signum()) else {
        return "@ 0".into();
    };
    let mut out = String::from("@");
    for (count, one, unit) in present {
        let count = count * sign;
        let is_singular = count == one || (unit == "sec" && count == -one);
        let plural = if is_singular { "" } else { "s" };
        out += &format!(" {} {unit}{plural}", count as f64 / one as f64);
    }
    out + if sign < 0 { " ago" } else { "" }
}

/// The standard has no mixed signs, and no months together with days. Such an interval is printed
/// with all three parts and their signs.
fn sql_standard(interval: Interval) -> String {
    let signs = [
        interval.months.signum().into(),
        interval.days.signum().into(),
        interval.micros.signum(),
    ];
    let months = interval.months.unsigned_abs();
    let months = format!("{}-{}", months / 12, months % 12);
    let days = interval.days.unsigned_abs();
    let time = format_time(interval.micros.unsigned_abs());
    let time = time.trim_prefix('0');
    let minus = if signs.contains(&-1) { "-" } else { "" };
    match signs {
        [0, 0, 0] => "0".into(),
        [_, 0, 0] => format!("{minus}{months}"),
        [0, 0, _] => format!("{minus}{time}"),
        [0, days_sign, time_sign] if days_sign != -time_sign => format!("{minus}{days} {time}"),
        _ => {
            let [a, b, c] = signs.map(|sign| if sign < 0 { '-' } else { '+' });
            format!("{a}{months} {b}{days} {c}{time}")
        }
    }
}
