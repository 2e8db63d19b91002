module github.com/corewheel/corewheel/sdk/go

go 1.22
