package fleet

import (
	"bytes"
	"context"
	"crypto/sha256"
	"errors"

	"outlog/internal/fleet/uplink"
)

// sendInPieces uploads the payload of the request's only event in pieces, and then sends the
// request without the payload. Headquarters keeps the pieces in memory, so an upload resumes
// after a broken connection.
func (u *Upstream) sendInPieces(ctx context.Context, req Request, eventPosition int64) (Response, error) {
	payload := req.Events[0].Payload
	sum := sha256.Sum256(payload)
	if isNewUpload := !bytes.Equal(sum[:], u.upload.Sum); isNewUpload {
		u.upload = Upload{Sum: sum[:], Size: len(payload)}
	}

	for piecesSent := 0; u.upload.Offset < len(payload); piecesSent++ {
		resp, err := u.sendNextPiece(ctx, &req, eventPosition) // It updates u.upload.Offset.

		// If earlier pieces have arrived, retry a timeout once here. The relay counts the timeouts
		// that it sees, and might park the event.
		timedOut := errors.Is(err, uplink.ErrNoResponse) && ctx.Err() == nil
		if timedOut && piecesSent > 0 {
			resp, err = u.sendNextPiece(ctx, &req, eventPosition)
		}
		if err != nil {
			return resp, err
		}
		if resp.Error != "" {
			return resp, nil
		}
	}

	req.Verb = VerbImportUpload
	req.Upload = u.upload
	req.Events[0].Payload = nil

	// If this request fails, the next attempt starts at the first piece, whose response says how much
	// headquarters still has.
	u.upload = Upload{}
	return u.roundTrip(ctx, req, eventPosition)
}

// sendNextPiece sends the piece of req's payload that starts at u.upload.Offset, and updates that
// offset.
func (u *Upstream) sendNextPiece(ctx context.Context, req *Request, eventPosition int64) (Response, error) {
	maxPieceBytes := u.sizer.limit() * 7 / 8 // The rest is for the request's other fields.
	remaining := req.Events[0].Payload[u.upload.Offset:]
	piece := remaining[:min(len(remaining), maxPieceBytes)]

	pieceReq := Request{Verb: VerbUploadPiece, Seq: req.Seq, Upload: u.upload, Events: []Event{{Payload: piece}}}
	sentThrough := eventPosition - 1 // The event itself is still reported as unsent.
	resp, err := u.roundTrip(ctx, pieceReq, sentThrough)
	resp.Stored = 0 // Headquarters counts the piece as one event, but the real event is not stored yet.
	if err != nil {
		return resp, err
	}
	if resp.Error != "" {
		return resp, nil
	}

	// Continue at the byte count that headquarters reports. That count is lower if headquarters has lost
	// earlier pieces, and higher if it has more from an earlier attempt. An unchanged count is an error,
	// because the caller would send the same piece again.
	if resp.ReceivedBytes == u.upload.Offset {
		return Response{}, errors.New("headquarters did not keep a piece of a large event")
	}
	u.upload.Offset = resp.ReceivedBytes
	return resp, nil
}
