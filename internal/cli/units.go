package cli

import (
	"reflect"
	"time"

	"github.com/alecthomas/kong"

	"outlog/internal/base/units"
)

// byteSize is a flag's number of bytes, with or without a unit: 20GiB, 500MB.
type byteSize int64

// UnmarshalText parses a size.
func (b *byteSize) UnmarshalText(text []byte) error {
	n, err := units.ParseSize(string(text))
	*b = byteSize(n)
	return err
}

// durationMapper lets every duration flag accept days and weeks too.
var durationMapper = kong.TypeMapper(reflect.TypeFor[time.Duration](), kong.MapperFunc(decodeDuration))

func decodeDuration(ctx *kong.DecodeContext, target reflect.Value) error {
	var text string
	if err := ctx.Scan.PopValueInto("duration", &text); err != nil {
		return err
	}
	d, err := units.ParseDuration(text)
	target.SetInt(int64(d))
	return err
}
