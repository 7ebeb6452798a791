// Package clock passes times to another daemon, so that a step of the wall clock does not change their age.
//
// Within a process, a time.Time has a reading of the monotonic clock, by which Go compares it. Go's encodings drop that reading. This
// package encodes it as CLOCK_MONOTONIC, together with an ID of the clock, which is derived from the host's boot ID. The reader converts
// the reading to a time.Time of its own process:
//
//	the time is from                        its age follows from
//	this boot of this host                  the reading
//	another gateway that has been heard     the reading, and the offset between the two clocks (see Learn)
//	any other boot                          the wall clock, but the time never lies in the future
//
// Because of the last row, store the beginning of a period that must outlast a reboot, and not its end.
//
// # The clocks of a cluster
//
// Timeouts and the order of events follow the monotonic clock, so NTP or an operator may step the wall clock at any time. The
// gateways' wall clocks need not agree. Each gateway sends its current reading with its state, and the receiver converts the
// times in the decisions by it.
//
// The wall clock still has these uses, besides logs and certificates:
//
//   - The age of a decision from before a reboot, or from a gateway that this daemon has never heard. After a wrong wall clock:
//     the decision seems older or newer, but never lies in the future. So a freeze with a limit (docs/GUARANTEES.md) ends early
//     or begins again.
//   - The first version of a stale mark of FTP or SSH, after a gateway has lost its disk. After a wrong wall clock: if the clock
//     is behind the gateway's former marks, and the gateway has not heard the others yet, they can mistake its new mark for an
//     old one.
//   - The age of the finding `resumes_differ` of another gateway, with `spread`. After a wrong wall clock: the finding ends early
//     or late.
package clock
