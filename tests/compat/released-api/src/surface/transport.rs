//! The released items of `paxos::quic`.

mod root {
    use paxos::quic::{
        Authority, Carrier, ClientKeys, CryptoError, Identity, IdentityError, Limits, LinkStatus,
        ListenOptions, ListenerHandle, QuicConnector, QuicError, QuicHandle, QuicListener,
        QuicOptions, QuicTransport, RosterError, UnknownCarrier,
    };

    shapes! {
        ClientKeys => ClientKeys::Pinned(_) | ClientKeys::Anyone | _,
        Carrier => Carrier::Quic | Carrier::Tcp | Carrier::TcpPlain | _,
        IdentityError => IdentityError::Missing { path: _ } | IdentityError::Exposed { path: _,
            mode: _ } | IdentityError::Malformed { path: _, source: _ } | IdentityError::TooLarge {
            path: _ } | IdentityError::Io { what: _, path: _, source: _ } | IdentityError::Generate
            { source: _ } | IdentityError::Certificate { what: _ } | IdentityError::Unfit {
            source: _ } | _,
        Limits => Limits { frame_bytes_max: _, control_bytes_max: _, log_bytes_max: _,
            bulk_bytes_max: _, lane_frames_max: _, receive_bytes_max: _, stream_window: _,
            connection_window: _, handshake_timeout: _, handshakes_max: _, idle_timeout: _,
            keep_alive: _, ack_delay_max: _, initial_rtt: _, bulk_idle: _, backoff: _,
            stable_after: _, refused_interval: _, socket_buffer_bytes: _, segmentation_offload: _ },
        QuicError => QuicError::NotMember(_) | QuicError::OwnKey { replica: _, fingerprint: _ }
            | QuicError::ClientIsMember(_) | QuicError::Roster(_) | QuicError::NothingToCertify
            | QuicError::NoAddress | QuicError::Address { address: _, source: _ } | QuicError::InUse
            { address: _ } | QuicError::Socket { address: _, source: _ } | QuicError::Limits {
            rule: _ } | QuicError::Tls(_) | QuicError::OneTcp | QuicError::NoRuntime | _,
        RosterError => RosterError::NoKey(_) | RosterError::SharedKey(_, _) | _,
        LinkStatus => LinkStatus { peer: _, incarnation: _, dialled_by: _, remote: _, round_trip: _,
            packets_lost: _, .. },
    }

    members! {
        Authority: from_pem, name_of;
        QuicConnector: new, with_limits, over_tcp;
        Identity: generate, from_pem, with_certificates, pin;
        ListenOptions: new, membership, authority, socket, connections_max, limits;
        ListenerHandle: set_clients;
        QuicListener: new, local_addr, handle;
        Limits: wan, bytes_max, within;
        QuicOptions: new, authority, raw_public_keys, carrier, also_listen, socket, tcp_listener,
            membership, limits, runtime;
        QuicHandle: set_membership, set_identity, links, connections, wait_idle;
        QuicTransport: new, local_addr, handle;
    }

    implements! {
        [Clone + std::fmt::Debug + Eq]: ClientKeys, UnknownCarrier, Limits, RosterError, LinkStatus;
        [Clone]: Authority, Identity, QuicHandle;
        [Copy + std::fmt::Debug + Default + Eq + Ord]: Carrier;
        [std::fmt::Debug]: CryptoError, IdentityError, ListenOptions, QuicError, QuicOptions;
        [Clone + std::fmt::Debug]: ListenerHandle;
    }
}

mod runtime {
    use paxos::quic::runtime::{
        AsyncTimer, AsyncUdpSocket, RecvMeta, Runtime, TokioRuntime, Transmit, UdpPoller,
    };
}
