/** The order in which a client tries its nodes. docs/sdks.md describes the rule, which all SDKs share. */

interface Node {
  url: string;
  priority: number;
}

export class NodeOrder {
  /** Counts the changes of node, so that concurrent failures on one node cause only one. */
  generation = 0;
  private readonly nodes: Node[];
  private current: Node;
  private untried: Node[] = [];

  constructor(urls: string[]) {
    this.nodes = urls.map(parseNode);
    [this.current] = byPriority(this.nodes);
  }

  get url(): string {
    return this.current.url;
  }

  succeeded(generation: number): void {
    if (generation === this.generation) this.untried = [];
  }

  /** Returns whether this failure started a new generation. */
  failed(generation: number): boolean {
    if (generation !== this.generation) return false;
    if (!this.untried.length) {
      const index = this.nodes.indexOf(this.current);
      this.untried = [...byPriority([...this.nodes.slice(index + 1), ...this.nodes.slice(0, index)]), this.current];
    }
    [this.current, ...this.untried] = this.untried;
    this.generation++;
    return true;
  }
}

function parseNode(text: string): Node {
  const url = new URL(text);
  const priority = url.searchParams.get("priority") ?? "0";
  if (!/^-?\d{1,9}$/.test(priority)) throw new TypeError(`node priority "${priority}" is not an integer of up to 9 digits`);
  url.searchParams.delete("priority");
  return { url: url.href, priority: Number(priority) };
}

function byPriority(nodes: Node[]): Node[] {
  return [...nodes].sort((a, b) => b.priority - a.priority);
}
