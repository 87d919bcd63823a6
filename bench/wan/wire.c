// Carries packets between TUN devices with delay, limited uplinks and loss. Many kernels of virtual
// machines lack netem. network.py builds and starts this program.
//
//   wire DELAY_MS MBIT LOSS DEVICE:SITE...
//
// DEVICE is a descriptor, and the i-th one has the address 10.1.0.(i + 1). Packets between two
// sites share the uplink of the sender's site. For each byte on standard input, the program prints
// how many bytes each site has sent. It ends with its input.
#define _GNU_SOURCE
#include <poll.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <time.h>
#include <unistd.h>

enum { MEMBERS_MAX = 64, PACKET_BYTES = 1500, IP_HEADER_BYTES = 20, READS_PER_TURN = 256 };

// An uplink drops a packet that would wait longer than this.
static const double BUFFER_SECONDS = 0.1;

typedef struct Packet {
  struct Packet *next;
  double due;
  int to, length;
  uint8_t bytes[PACKET_BYTES];
} Packet;

// All packets of an uplink have the same delay, so they arrive in order.
typedef struct {
  Packet *first, *last;
  double busy_until, sent_bytes;
} Uplink;

static double delay_seconds, bits_per_second, loss;
static int members, devices[MEMBERS_MAX], sites[MEMBERS_MAX];
static Uplink uplinks[MEMBERS_MAX];

static double now(void) {
  struct timespec time;
  clock_gettime(CLOCK_MONOTONIC, &time);
  return time.tv_sec + time.tv_nsec / 1e9;
}

static void deliver(Packet *packet) {
  // A device whose queue is full drops the packet, as a real one does.
  (void)!write(devices[packet->to], packet->bytes, packet->length);
  free(packet);
}

// Returns whether the packet is on its way.
static int enqueue(Uplink *uplink, Packet *packet) {
  double time = now(), start = uplink->busy_until > time ? uplink->busy_until : time;
  if (start - time > BUFFER_SECONDS) return 0;
  uplink->busy_until = start + packet->length * 8 / bits_per_second;
  uplink->sent_bytes += packet->length;
  if (drand48() < loss) return 0;
  packet->due = uplink->busy_until + delay_seconds;
  packet->next = NULL;
  *(uplink->first ? &uplink->last->next : &uplink->first) = packet;
  uplink->last = packet;
  return 1;
}

static void read_packets(int from) {
  for (int turn = 0; turn < READS_PER_TURN; turn++) {
    Packet *packet = malloc(sizeof *packet);
    if (!packet) exit(1);
    packet->length = read(devices[from], packet->bytes, PACKET_BYTES);
    if (packet->length < IP_HEADER_BYTES) {
      free(packet);
      return;
    }
    // The last byte of the header is that of the destination.
    packet->to = packet->bytes[IP_HEADER_BYTES - 1] - 1;
    int is_routed = packet->bytes[0] >> 4 == 4 && packet->to >= 0 && packet->to < members;
    if (is_routed && sites[packet->to] == sites[from]) {
      deliver(packet);
    } else if (!is_routed || !enqueue(&uplinks[sites[from]], packet)) {
      free(packet);
    }
  }
}

// Delivers the packets that are due. Returns the seconds until the next one is, or at most one.
static double deliver_due(void) {
  double time = now(), wait = 1;
  for (Uplink *uplink = uplinks; uplink < uplinks + members; uplink++) {
    while (uplink->first && uplink->first->due <= time) {
      Packet *packet = uplink->first;
      uplink->first = packet->next;
      deliver(packet);
    }
    if (uplink->first && uplink->first->due - time < wait) wait = uplink->first->due - time;
  }
  return wait;
}

static void print_counters(void) {
  char byte;
  if (read(STDIN_FILENO, &byte, 1) != 1) exit(0);
  for (int site = 0; site < members; site++) printf("%.0f ", uplinks[site].sent_bytes);
  printf("\n");
  fflush(stdout);
}

int main(int argc, char **argv) {
  members = argc - 4;
  if (members < 1 || members > MEMBERS_MAX) return 2;
  delay_seconds = atof(argv[1]) / 1e3, bits_per_second = atof(argv[2]) * 1e6, loss = atof(argv[3]);
  struct pollfd polls[MEMBERS_MAX + 1];
  for (int i = 0; i < members; i++) {
    if (sscanf(argv[4 + i], "%d:%d", &devices[i], &sites[i]) != 2) return 2;
    if (sites[i] < 0 || sites[i] >= members) return 2;
    polls[i] = (struct pollfd){devices[i], POLLIN, 0};
  }
  polls[members] = (struct pollfd){STDIN_FILENO, POLLIN, 0};
  for (;;) {
    // Rounding up to milliseconds lets one wake-up serve many packets.
    poll(polls, members + 1, deliver_due() * 1e3 + 1);
    for (int i = 0; i < members; i++) {
      if (polls[i].revents) read_packets(i);
    }
    if (polls[members].revents) print_counters();
  }
}
