package io.corewheel;

/** A failed request. */
public final class CorewheelException extends RuntimeException {
    private static final long serialVersionUID = 1;
    private final String code;

    CorewheelException(String code, String detail) {
        super(code + ": " + detail);
        this.code = code;
    }

    /** The server's code, "unavailable" (not executed) or "unknown" (possibly executed). */
    public String code() {
        return code;
    }
}
