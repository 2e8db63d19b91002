"""Generated values that resemble what applications cache."""

import json
import random

AGENTS = [
    "Mozilla/5.0 (Windows NT 10.0; Win64; x64) AppleWebKit/537.36 (KHTML, like Gecko) Chrome/{}.0.0.0 Safari/537.36",
    "Mozilla/5.0 (Macintosh; Intel Mac OS X 10_15_7) AppleWebKit/605.1.15 (KHTML, like Gecko) Version/{}.1 Safari/605.1.15",
    "Mozilla/5.0 (X11; Linux x86_64; rv:{0}.0) Gecko/20100101 Firefox/{0}.0",
]
LOCALES = ["en-US", "en-GB", "de-DE", "fr-FR", "es-ES", "ja-JP", "pt-BR"]


def session(number: int) -> bytes:
    """About 400 bytes of JSON, which depend only on `number`. A token of 128 random bits limits the compression."""
    rng = random.Random(number)
    created = 1_790_000_000 + rng.randrange(10_000_000)
    fields = {
        "user_id": rng.randrange(10_000_000),
        "csrf_token": f"{rng.getrandbits(128):032x}",
        "created_at": created,
        "last_seen": created + rng.randrange(7200),
        "ip": ".".join(str(rng.randrange(256)) for _ in range(4)),
        "user_agent": rng.choice(AGENTS).format(rng.randrange(110, 140)),
        "locale": rng.choice(LOCALES),
        "roles": rng.sample(["customer", "subscriber", "editor", "beta"], 2),
        "cart": [{"sku": f"SKU-{rng.randrange(100_000)}", "quantity": rng.randrange(1, 4)} for _ in range(rng.randrange(2, 4))],
    }
    return json.dumps(fields, separators=(",", ":")).encode()
