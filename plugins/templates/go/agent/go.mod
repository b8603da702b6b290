module example.com/my-plugin

go 1.25

require (
	go.bytecodealliance.org/pkg v0.4.0
	wit_component v0.0.0
)

// `quorate plugin build` generates these two modules.
replace (
	go.bytecodealliance.org/pkg => ./target/runtime
	wit_component => ./target/bindings
)
