"""Tests that a failed TLS connection leaves no socket open."""

from __future__ import annotations

import os
import select
import socket
import struct

import pytest

from vagus_runtime import tls


@pytest.mark.parametrize("handshake", [True, False])
def test_socket_is_closed_if_the_server_resets_the_connection_before_the_handshake(handshake):
    with socket.create_server(("127.0.0.1", 0)) as listener, socket.create_connection(listener.getsockname()) as plain:
        accepted, _ = listener.accept()
        accepted.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
        accepted.close()
        assert select.select([plain], [], [], 30)[0]
        descriptor = plain.fileno()

        # Keep the exception alive, so that the garbage collector cannot close the socket.
        with pytest.raises(ConnectionResetError) as caught:
            tls.wrap(tls.context(), plain, "127.0.0.1", handshake=handshake)

        with pytest.raises(OSError, match="Bad file descriptor"):
            os.fstat(descriptor)
        del caught
