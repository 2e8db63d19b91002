package io.corewheel;

import static java.nio.charset.StandardCharsets.UTF_8;
import static java.util.stream.Collectors.joining;

import java.math.BigDecimal;
import java.util.ArrayList;
import java.util.Base64;
import java.util.Collection;
import java.util.HexFormat;
import java.util.LinkedHashMap;
import java.util.Map;

/** JSON as Map, List, String, Long, BigDecimal, Boolean and null. The JDK has no parser of its own. */
final class Json {
    private static final int DEPTH_MAX = 128;
    private final String text;
    private int position;

    private Json(String text) {
        this.text = text;
    }

    static String write(Object value) {
        if (value == null || value instanceof Boolean || value instanceof Number) return String.valueOf(value);
        if (value instanceof byte[] bytes) return write(Map.of("base64", Base64.getEncoder().encodeToString(bytes)));
        if (value instanceof Collection<?> items) return items.stream().map(Json::write).collect(joining(",", "[", "]"));
        if (value instanceof Map<?, ?> map) {
            return map.keySet().stream().map(key -> write(key.toString()) + ":" + write(map.get(key))).collect(joining(",", "{", "}"));
        }
        if (!(value instanceof String string)) throw new IllegalArgumentException("not a JSON value: " + value.getClass());
        var quoted = new StringBuilder("\"");
        for (char c : string.toCharArray()) {
            if (c < ' ' || c == '"' || c == '\\') quoted.append("\\u").append(HexFormat.of().toHexDigits(c));
            else quoted.append(c);
        }
        return quoted.append('"').toString();
    }

    /** Decodes the API's binary data: a string, {"base64": "..."} or null. */
    static byte[] bytes(Object value) {
        if (value instanceof Map<?, ?> binary) return Base64.getDecoder().decode((String) binary.get("base64"));
        return value == null ? null : ((String) value).getBytes(UTF_8);
    }

    static String text(Object value) {
        return value == null ? null : new String(bytes(value), UTF_8);
    }

    /** Throws IllegalArgumentException for malformed text. */
    static Object parse(String text) {
        var parser = new Json(text.strip());
        Object value = parser.value(0);
        parser.require(parser.position == parser.text.length());
        return value;
    }

    private Object value(int depth) {
        require(depth < DEPTH_MAX);
        if (accept("null")) return null;
        if (accept("true")) return true;
        if (accept("false")) return false;
        if (accept("\"")) return string();
        if (accept("[")) {
            var items = new ArrayList<Object>();
            while (!accept("]")) {
                require(items.isEmpty() || accept(","));
                items.add(value(depth + 1));
            }
            return items;
        }
        if (accept("{")) {
            var members = new LinkedHashMap<String, Object>();
            while (!accept("}")) {
                require((members.isEmpty() || accept(",")) && accept("\""));
                String name = string();
                require(accept(":"));
                members.put(name, value(depth + 1));
            }
            return members;
        }
        return number();
    }

    private Number number() {
        int start = position;
        while (position < text.length() && "+-.0123456789eE".indexOf(text.charAt(position)) >= 0) position++;
        var number = new BigDecimal(text.substring(start, position));
        return number.scale() == 0 && number.unscaledValue().bitLength() < Long.SIZE ? Long.valueOf(number.longValue()) : number;
    }

    private String string() {
        var string = new StringBuilder();
        for (char c = next(); c != '"'; c = next()) string.append(c == '\\' ? unescape(next()) : c);
        return string.toString();
    }

    private char unescape(char c) {
        if (c == 'u') return (char) HexFormat.fromHexDigits("" + next() + next() + next() + next());
        int index = "\"\\/bfnrt".indexOf(c);
        require(index >= 0);
        return "\"\\/\b\f\n\r\t".charAt(index);
    }

    private char next() {
        require(position < text.length());
        return text.charAt(position++);
    }

    private boolean accept(String token) {
        while (position < text.length() && Character.isWhitespace(text.charAt(position))) position++;
        boolean found = text.startsWith(token, position);
        if (found) position += token.length();
        return found;
    }

    private void require(boolean condition) {
        if (!condition) throw new IllegalArgumentException("malformed JSON at offset " + position);
    }
}
