package io.corewheel;

import java.util.ArrayDeque;
import java.util.Comparator;
import java.util.List;
import java.util.Queue;
import java.util.stream.IntStream;

/** The order in which a client tries its nodes. docs/sdks.md describes the rule, which all SDKs share. */
final class NodeOrder {
    /** {@code generation} counts the changes of node, so that concurrent failures on one node cause only one. */
    record Choice(String url, long generation) {}

    private record Node(String url, int priority) {}

    private final List<Node> nodes;
    private final Queue<Integer> untried = new ArrayDeque<>();
    private int current;
    private long generation;

    NodeOrder(List<String> urls) {
        if (urls.isEmpty()) throw new IllegalArgumentException("expected at least one URL");
        nodes = urls.stream().map(NodeOrder::parse).toList();
        current = byPriority(IntStream.range(0, nodes.size())).get(0);
    }

    synchronized Choice pick() {
        return new Choice(nodes.get(current).url(), generation);
    }

    synchronized void succeeded(Choice choice) {
        if (choice.generation() == generation) untried.clear();
    }

    synchronized void failed(Choice choice) {
        if (choice.generation() != generation) return;
        if (untried.isEmpty()) {
            untried.addAll(byPriority(IntStream.concat(IntStream.range(current + 1, nodes.size()), IntStream.range(0, current))));
            untried.add(current);
        }
        current = untried.remove();
        generation++;
    }

    private List<Integer> byPriority(IntStream indexes) {
        return indexes.boxed().sorted(Comparator.comparingInt(index -> -nodes.get(index).priority())).toList();
    }

    private static Node parse(String url) {
        String[] parts = url.split("\\?", 2);
        String query = parts.length == 2 ? parts[1] : "priority=0";
        if (!query.matches("priority=-?[0-9]{1,9}")) {
            throw new IllegalArgumentException("expected priority=N in a URL's query, with an integer of up to 9 digits, but got " + query);
        }
        return new Node(parts[0].replaceFirst("/$", ""), Integer.parseInt(query.substring("priority=".length())));
    }
}
