# shellcheck shell=bash
# Creates each Secret in the arguments, with a random value, unless it exists. It uses openssl, because older images have no HTTP client.
set -eu
cd /var/run/secrets/kubernetes.io/serviceaccount
for secret in "$@"; do
    value=$(openssl rand -hex 24)
    body=${secret/@RANDOM@/$value}
    status=$(printf '%s\r\n' "POST /api/v1/namespaces/$(cat namespace)/secrets HTTP/1.0" "Authorization: Bearer $(cat token)" \
        "Content-Type: application/json" "Content-Length: $((${#body} + 2))" "" "$body" |
        openssl s_client -quiet -verify_quiet -verify_return_error -CAfile ca.crt -verify_ip "$KUBERNETES_SERVICE_HOST" \
            -connect "[$KUBERNETES_SERVICE_HOST]:$KUBERNETES_SERVICE_PORT" | sed -n 1p)
    echo "$status"
    [[ $status == *" 201 "* || $status == *" 409 "* ]]
done
