//! Correlation, covariance and linear regression. The arguments are the dependent variable `y` and
//! then the independent variable `x`.

use super::Aggregate;
use crate::error::ensure;
use crate::functions::Call;
use crate::functions::registry::{Body, Registry};
use crate::{Datum, Result};

pub(super) fn register(r: &mut Registry) {
    r.add(
        "regr_count(float8, float8) int8",
        Body::Aggregate(Aggregate::Count),
    );
    r.add(
        "corr covar_pop covar_samp regr_avgx regr_avgy regr_intercept regr_r2 regr_slope regr_sxx \
         regr_sxy regr_syy(float8, float8) float8",
        Body::Aggregate(Aggregate::Reduce {
            map,
            combine,
            finish,
        }),
    );
}

/// The state of the Youngs-Cramer algorithm: the count, the sums, and the sums of products of
/// deviations from the means.
struct Moments {
    count: f64,
    x: f64,
    y: f64,
    xx: f64,
    yy: f64,
    xy: f64,
}

impl Moments {
    fn read(c: &Call, index: usize) -> Result<Self> {
        let c = Call {
            args: c.array(index)?,
            ..*c
        };
        Ok(Self {
            count: c.float(0)?,
            x: c.float(1)?,
            y: c.float(2)?,
            xx: c.float(3)?,
            yy: c.float(4)?,
            xy: c.float(5)?,
        })
    }

    fn pack(self) -> Datum {
        Datum::Array(
            [self.count, self.x, self.y, self.xx, self.yy, self.xy]
                .map(Datum::Float)
                .into(),
        )
    }
}

fn map(c: &Call) -> Result<Datum> {
    let y = c.float(0)?;
    let x = c.float(1)?;
    let [xx, yy] = [x, y].map(|value| if value.is_finite() { 0.0 } else { f64::NAN });
    Ok(Moments {
        count: 1.0,
        x,
        y,
        xx,
        yy,
        xy: xx + yy,
    }
    .pack())
}

/// When the second operand is one row, this rounds exactly as PostgreSQL does.
fn combine(c: &Call) -> Result<Datum> {
    let a = Moments::read(c, 0)?;
    let b = Moments::read(c, 1)?;
    let count = a.count + b.count;
    let x = a.x + b.x;
    let y = a.y + b.y;
    let shift_x = b.x * count - x * b.count;
    let shift_y = b.y * count - y * b.count;
    let scale = 1.0 / (count * a.count * b.count);
    let xx = a.xx + b.xx + shift_x * shift_x * scale;
    let yy = a.yy + b.yy + shift_y * shift_y * scale;
    let xy = a.xy + b.xy + shift_x * shift_y * scale;
    let overflows = |results: &[f64], inputs: &[f64]| {
        results.iter().any(|n| n.is_infinite()) && !inputs.iter().any(|n| n.is_infinite())
    };
    let has_overflowed = overflows(&[x, xx], &[a.x, b.x])
        || overflows(&[y, yy], &[a.y, b.y])
        || overflows(&[xy], &[a.x, b.x, a.y, b.y]);
    ensure!(
        !has_overflowed,
        NUMERIC_VALUE_OUT_OF_RANGE,
        "value out of range: overflow"
    );
    let [xx, yy, xy] = [xx, yy, xy].map(|sum| if sum.is_infinite() { f64::NAN } else { sum });
    Ok(Moments {
        count,
        x,
        y,
        xx,
        yy,
        xy,
    }
    .pack())
}

fn finish(c: &Call) -> Result<Datum> {
    let Moments {
        count,
        x,
        y,
        xx,
        yy,
        xy,
    } = Moments::read(c, 0)?;
    Ok(Datum::from(match c.function.name {
        "regr_avgx" => Some(x / count),
        "regr_avgy" => Some(y / count),
        "regr_sxx" => Some(xx),
        "regr_syy" => Some(yy),
        "regr_sxy" => Some(xy),
        "covar_pop" => Some(xy / count),
        "covar_samp" => (count > 1.0).then(|| xy / (count - 1.0)),
        // No function of `x` describes a vertical line.
        _ if xx == 0.0 => None,
        "corr" => (yy != 0.0).then(|| xy / (xx * yy).sqrt()),
        "regr_r2" => Some(if yy == 0.0 { 1.0 } else { xy * xy / (xx * yy) }),
        "regr_slope" => Some(xy / xx),
        "regr_intercept" => Some((y - x * xy / xx) / count),
        _ => return Err(c.function.misused()),
    }))
}
