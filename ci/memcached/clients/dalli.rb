# Uses Dalli. See ../libraries.py.
require "dalli"
require "logger"

def check(seen, expected)
  raise "expected #{expected.inspect}, got #{seen.inspect}" unless seen == expected
end

Dalli.logger = Logger.new($stderr)
port, protocol, password = ARGV
options = { protocol: protocol.to_sym, socket_timeout: 30 }
options.merge!(username: "default", password: password) if password
client = Dalli::Client.new("127.0.0.1:#{port}", options)
client.flush
values = (0...300).to_h { |number| ["clé #{number}", { number: number, text: "x" * number * 30 }] }
values.each { |key, value| client.set(key, value, 60) }
check client.get_multi(values.keys + ["missing"]).values, values.values
check client.fetch("page") { "computed" }, "computed"
check client.add("page", "other"), false
client.cas("page") { |text| text.upcase }
_, token = client.get_cas("page")
client.set("page", client.get("page") + "!")
check client.set_cas("page", "late", token), false
check client.gat("page", 60), "COMPUTED!"
check [client.incr("count", 1, 60, 5), client.incr("count", 2), client.decr("count", 9)], [5, 7, 0]
client.multi { client.delete("page"); client.delete("missing") }
check [client.get("page"), client.touch("page", 1)], [nil, nil]
check client.stats.values.first["curr_items"], "301"
puts "ok"
