/** A client for versioned keys, locks, state machines and jobs over Corewheel's REST API. */
module io.corewheel {
    requires transitive java.net.http;

    exports io.corewheel;
}
