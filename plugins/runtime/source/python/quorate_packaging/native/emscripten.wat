;; The functions of Emscripten's C library that WASI's lacks, or defines with other types.
;; A native module's import of `NAME` is linked to the export `quorate:NAME`, if there is one here.
(module
  (@dylink.0 (mem-info (memory 80 4)) (needed "libc.so" "libpython3.14.so"))

  (import "env" "memory" (memory 0))
  (import "env" "__memory_base" (global $data i32))
  (import "env" "__stack_pointer" (global $stack (mut i32)))
  (import "GOT.mem" "_CLOCK_REALTIME" (global $realtime (mut i32)))
  (import "GOT.mem" "_CLOCK_MONOTONIC" (global $monotonic (mut i32)))
  (import "env" "clock" (func $clock (result i64)))
  (import "env" "clock_gettime" (func $clock_gettime (param i32 i32) (result i32)))
  (import "env" "gmtime_r" (func $gmtime_r (param i32 i32) (result i32)))
  (import "env" "PyGILState_Ensure" (func $ensure_gil (result i32)))
  (import "env" "PyGILState_Release" (func $release_gil (param i32)))
  (import "env" "PyImport_AddModule" (func $find_module (param i32) (result i32)))
  (import "env" "PyObject_CallMethod" (func $call_method (param i32 i32 i32 i32) (result i32)))
  (import "env" "PyBytes_AsString" (func $bytes_of (param i32) (result i32)))
  (import "env" "PyErr_Clear" (func $clear_error))
  (import "env" "Py_DecRef" (func $release (param i32)))

  ;; The strings are at 0, 32 and 48.
  (data (global.get $data)
    "quorate_sandbox.timezones\00\00\00\00\00\00\00" "local_struct\00\00\00\00" "L\00")

  ;; Only the handlers of exceptions use this, and they are unreachable.
  (global (export "quorate:__wasm_lpad_context") i32 (i32.const 64))

  ;; `longjmp` traps, so there is nothing to save.
  (func (export "quorate:__wasm_setjmp") (param i32 i32 i32))

  ;; Emscripten's `clock_t` counts microseconds in 32 bits, and WASI's nanoseconds in 64.
  (func (export "quorate:clock") (result i32)
    (i32.wrap_i64 (i64.div_u (call $clock) (i64.const 1000))))

  ;; Emscripten's clocks are numbers, of which 0 and 5 tell the real time. WASI's are addresses.
  (func (export "quorate:clock_gettime") (param $clock i32) (param $time i32) (result i32)
    (call $clock_gettime
      (select
        (global.get $realtime)
        (global.get $monotonic)
        (i32.or (i32.eqz (local.get $clock)) (i32.eq (local.get $clock) (i32.const 5))))
      (local.get $time)))

  ;; With a single thread, no wait for a condition is ever timed.
  (func (export "quorate:pthread_condattr_setclock") (param i32 i32) (result i32)
    (i32.const 0))

  ;; Emscripten's `struct tm` has 44 bytes, and WASI's has a further field.
  (func $utc (export "quorate:gmtime_r") (param $seconds i32) (param $fields i32) (result i32)
    (local $wide i32)
    (local.set $wide (i32.sub (global.get $stack) (i32.const 48)))
    (global.set $stack (local.get $wide))

    (if (call $gmtime_r (local.get $seconds) (local.get $wide))
      (then (memory.copy (local.get $fields) (local.get $wide) (i32.const 44)))
      (else (local.set $fields (i32.const 0))))

    (global.set $stack (i32.add (local.get $wide) (i32.const 48)))
    (local.get $fields))

  ;; Only the Python side knows the local zone. It returns every field but the zone's name.
  (func (export "quorate:localtime_r") (param $seconds i32) (param $fields i32) (result i32)
    (local $gil i32)
    (local $bytes i32)
    (if (i32.eqz (call $utc (local.get $seconds) (local.get $fields)))
      (then (return (i32.const 0))))

    (local.set $gil (call $ensure_gil))
    ;; Variadic arguments are passed by their address, and the only one is already in memory.
    (local.set $bytes
      (call $call_method
        (call $find_module (global.get $data))
        (i32.add (global.get $data) (i32.const 32))
        (i32.add (global.get $data) (i32.const 48))
        (local.get $seconds)))

    (if (local.get $bytes)
      (then
        (memory.copy (local.get $fields) (call $bytes_of (local.get $bytes)) (i32.const 40))
        (call $release (local.get $bytes)))
      (else
        (call $clear_error)
        (local.set $fields (i32.const 0))))

    (call $release_gil (local.get $gil))
    (local.get $fields))

  ;; A `long double` has a sign, 15 bits of exponent and 112 of fraction, and is passed in halves.
  (func (export "quorate:__signbitl") (param $low i64) (param $high i64) (result i32)
    (i64.lt_s (local.get $high) (i64.const 0)))

  ;; Returns 0 for NaN, 1 for an infinity, 2 for zero, 3 for a subnormal and 4 for any other number.
  (func (export "quorate:__fpclassifyl") (param $low i64) (param $high i64) (result i32)
    (local $exponent i64)
    (local $lacks_fraction i32)
    (local.set $exponent (i64.and (i64.shr_u (local.get $high) (i64.const 48)) (i64.const 0x7fff)))
    (local.set $lacks_fraction
      (i64.eqz (i64.or (local.get $low) (i64.shl (local.get $high) (i64.const 16)))))

    (if (i64.eq (local.get $exponent) (i64.const 0x7fff))
      (then (return (local.get $lacks_fraction))))
    (if (i64.eqz (local.get $exponent))
      (then (return (i32.sub (i32.const 3) (local.get $lacks_fraction)))))
    (i32.const 4)))
