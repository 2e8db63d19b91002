//! The standard OpenTelemetry variables. They are often shared by all services on a host, so an
//! unusable value is only a warning.

use super::collector_url;

/// The trace endpoint from the environment, or a warning that explains why it is ignored.
pub(super) fn endpoint(
    variable: impl Fn(&str) -> Option<String>,
) -> Result<Option<String>, String> {
    let equals =
        |name, expected| variable(name).is_some_and(|value| value.eq_ignore_ascii_case(expected));
    if equals("OTEL_SDK_DISABLED", "true") || equals("OTEL_TRACES_EXPORTER", "none") {
        return Ok(None);
    }
    let option = |option: &str| {
        let names = [
            format!("OTEL_EXPORTER_OTLP_TRACES_{option}"),
            format!("OTEL_EXPORTER_OTLP_{option}"),
        ];
        names
            .into_iter()
            .find_map(|name| Some((variable(&name).filter(|value| !value.is_empty())?, name)))
    };
    let Some((url, name)) = option("ENDPOINT") else {
        return Ok(None);
    };
    if let Some((_, protocol)) =
        option("PROTOCOL").filter(|(value, _)| value.eq_ignore_ascii_case("grpc"))
    {
        return Err(format!(
            "ignoring {name}: {protocol} is grpc, but only OTLP/HTTP is supported; use \
             --otlp-endpoint"
        ));
    }
    collector_url(&url)
        .map(Some)
        .map_err(|reason| format!("ignoring {name}: {reason}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn variables_follow_the_exporter_specification() {
        let with = |set: &[(&str, &str)]| {
            endpoint(|name| {
                set.iter()
                    .find(|pair| pair.0 == name)
                    .map(|pair| pair.1.to_owned())
            })
        };
        let general = "OTEL_EXPORTER_OTLP_ENDPOINT";
        let traces = "OTEL_EXPORTER_OTLP_TRACES_ENDPOINT";
        assert_eq!(
            with(&[(general, "http://a"), (traces, "")]),
            Ok(Some("http://a".to_owned()))
        );
        assert_eq!(
            with(&[(general, "a:4317"), (traces, "http://b/spans")]),
            Ok(Some("http://b/spans".to_owned()))
        );
        assert_eq!(
            with(&[(general, "http://a"), ("OTEL_SDK_DISABLED", "TRUE")]),
            Ok(None)
        );
        assert!(with(&[(general, "a:4317")]).unwrap_err().contains(general));
        assert!(
            with(&[
                (general, "http://a"),
                ("OTEL_EXPORTER_OTLP_PROTOCOL", "grpc")
            ])
            .unwrap_err()
            .contains("OTLP/HTTP")
        );
    }
}
