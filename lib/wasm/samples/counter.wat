;; Two functions in the WebAssembly text format. Compile them with `wat2wasm counter.wat`.
(module
  (import "corewheel" "key" (func $key (param $index i32) (param $to i32) (param $capacity i32) (result i32)))
  (import "corewheel" "call" (func $call (param $arguments i32) (param $count i32) (result i32)))
  (import "corewheel" "reply_result" (func $reply_result))
  (import "corewheel" "fail" (func $fail (param $message i32) (param $length i32)))
  (import "corewheel" "counter_add" (func $counter_add (param $name i32) (param $length i32) (param $value f64)))

  (memory (export "memory") 1)
  ;; The command's two arguments, each as an address and a length: INCR at 16, and the key at 256.
  (data (i32.const 0) "\10\00\00\00" "\04\00\00\00" "\00\01\00\00" "\00\00\00\00")
  (data (i32.const 16) "INCR")
  (data (i32.const 32) "hits")
  (data (i32.const 64) "expected a key of at most 1024 bytes")

  ;; FCALL hit 1 KEY: increments the key, and counts the call in a metric.
  (func (export "hit") (local $length i32)
    (local.set $length (call $key (i32.const 0) (i32.const 256) (i32.const 1024)))
    (if (i32.gt_u (local.get $length) (i32.const 1024))
      (then (call $fail (i32.const 64) (i32.const 36))))
    (i32.store (i32.const 12) (local.get $length))
    (drop (call $call (i32.const 0) (i32.const 2)))
    (call $counter_add (i32.const 32) (i32.const 4) (f64.const 1))
    (call $reply_result))

  ;; SQL: inc(int) RETURNS int
  (func (export "inc") (param $n i32) (result i32)
    (i32.add (local.get $n) (i32.const 1))))
