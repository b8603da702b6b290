// Package types has the generic WIT types, under the names that wit-bindgen's bindings use.
package types

// The discriminants of the canonical ABI.
const (
	OptionNone, OptionSome = 0, 1
	ResultOk, ResultErr    = 0, 1
)

// Unit is the `_` of `result<_, fault>`.
type Unit struct{}

// Tuple2 is `tuple<A, B>`.
type Tuple2[A, B any] struct {
	F0 A
	F1 B
}

// Option is `option<T>`. Its zero value is none.
type Option[T any] struct {
	tag  uint8
	some T
}

func None[T any]() Option[T]        { return Option[T]{} }
func Some[T any](value T) Option[T] { return Option[T]{OptionSome, value} }
func (o Option[T]) Tag() uint8      { return o.tag }
func (o Option[T]) IsNone() bool    { return o.tag == OptionNone }
func (o Option[T]) IsSome() bool    { return o.tag == OptionSome }

// Some returns the value, and panics if there is none.
func (o Option[T]) Some() T { return expect(o.IsSome(), o.some, "the option is none") }

// Result is `result<T, E>`.
type Result[T, E any] struct {
	tag uint8
	ok  T
	err E
}

func Ok[T, E any](value T) Result[T, E] { return Result[T, E]{tag: ResultOk, ok: value} }
func Err[T, E any](err E) Result[T, E]  { return Result[T, E]{tag: ResultErr, err: err} }
func (r Result[T, E]) Tag() uint8       { return r.tag }
func (r Result[T, E]) IsOk() bool       { return r.tag == ResultOk }
func (r Result[T, E]) IsErr() bool      { return r.tag == ResultErr }

// Ok returns the value, and panics if the result is an error.
func (r Result[T, E]) Ok() T { return expect(r.IsOk(), r.ok, "the result is an error") }

// Err returns the error, and panics if there is none.
func (r Result[T, E]) Err() E { return expect(r.IsErr(), r.err, "the result is not an error") }

func expect[T any](isPresent bool, value T, problem string) T {
	if !isPresent {
		panic(problem)
	}
	return value
}
