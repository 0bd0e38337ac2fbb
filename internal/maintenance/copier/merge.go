package copier

import (
	"bufio"
	"context"
	"io"
	"sync"

	"github.com/superfly/ltx"
)

// merge writes one LTX file with the last version of each page of its sources, and closes those.
func merge(ctx context.Context, w io.Writer, sources []io.ReadCloser) error {
	defer closeAll(sources)

	var readers []io.Reader
	for _, source := range sources {
		readers = append(readers, bufio.NewReader(source))
	}
	compactor, err := ltx.NewCompactor(w, readers)
	if err != nil {
		return err
	}
	compactor.HeaderFlags = ltx.HeaderFlagNoChecksum
	return compactor.Compact(ctx)
}

// recode copies an LTX file with another header, and without some pages. It verifies the original's checksum.
func recode(w io.Writer, from io.Reader, header ltx.Header, isOmitted map[uint32]bool) error {
	encoder, err := ltx.NewEncoder(w)
	if err != nil {
		return err
	}
	if err := encoder.EncodeHeader(header); err != nil {
		return err
	}

	_, err = decodePages(from, func(number uint32, data []byte) error {
		if isOmitted[number] {
			return nil
		}
		return encoder.EncodePage(ltx.PageHeader{Pgno: number}, data)
	})
	if err != nil {
		return err
	}
	return encoder.Close()
}

// decodePages passes each page of an LTX file to visit, verifies the file's checksum, and returns its header.
func decodePages(from io.Reader, visit func(number uint32, data []byte) error) (ltx.Header, error) {
	decoder := ltx.NewDecoder(bufio.NewReader(from))
	if err := decoder.DecodeHeader(); err != nil {
		return ltx.Header{}, err
	}

	data := make([]byte, decoder.Header().PageSize)
	for {
		var page ltx.PageHeader
		err := decoder.DecodePage(&page, data)
		if err == io.EOF {
			return decoder.Header(), decoder.Close()
		}
		if err != nil {
			return ltx.Header{}, err
		}
		if err := visit(page.Pgno, data); err != nil {
			return ltx.Header{}, err
		}
	}
}

// stream lets read consume what write produces, and returns read's error once both have ended.
func stream(write func(io.Writer) error, read func(io.Reader) error) error {
	output, input := io.Pipe()

	var writing sync.WaitGroup
	defer writing.Wait()
	defer output.Close()
	writing.Go(func() { input.CloseWithError(write(input)) })

	return read(output)
}

func closeAll(sources []io.ReadCloser) {
	for _, source := range sources {
		_ = source.Close()
	}
}
