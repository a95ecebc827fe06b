//! What real Redis clients send with their default settings.
//!
//! The bytes were recorded between each client and Redis 8.8.0.

use resp_client::{Client, Reply};

/// One client's session.
#[derive(Debug)]
pub struct Recording {
    handshake: &'static str,
    /// The first word of each handshake reply after `HELLO` if it is an error, else "".
    errors: &'static [&'static str],
    requests: &'static str,
    replies: &'static str,
}

/// redis-py 8.2.1.
pub const REDIS_PY: Recording = Recording {
    handshake: "*2\r\n$5\r\nHELLO\r\n$1\r\n3\r\n*5\r\n$6\r\nCLIENT\r\n$19\r\n\
        MAINT_NOTIFICATIONS\r\n$2\r\nON\r\n$20\r\nmoving-endpoint-type\r\n$11\r\n\
        internal-ip\r\n*4\r\n$6\r\nCLIENT\r\n$7\r\nSETINFO\r\n$8\r\nLIB-NAME\r\n$8\r\n\
        redis-py\r\n*4\r\n$6\r\nCLIENT\r\n$7\r\nSETINFO\r\n$7\r\nLIB-VER\r\n$5\r\n\
        8.2.1\r\n",
    errors: &["ERR", "", ""],
    requests: "*5\r\n$3\r\nDEL\r\n$1\r\na\r\n$1\r\nb\r\n$1\r\nn\r\n$1\r\nc\r\n*3\r\n$3\r\n\
        SET\r\n$1\r\na\r\n$1\r\n1\r\n*2\r\n$3\r\nGET\r\n$1\r\na\r\n*2\r\n$3\r\nGET\r\n\
        $1\r\nb\r\n*3\r\n$6\r\nINCRBY\r\n$1\r\nn\r\n$1\r\n1\r\n*3\r\n$6\r\nDECRBY\r\n\
        $1\r\nn\r\n$1\r\n3\r\n*3\r\n$5\r\nSETNX\r\n$1\r\na\r\n$1\r\n2\r\n*4\r\n$3\r\n\
        SET\r\n$1\r\na\r\n$1\r\n2\r\n$2\r\nNX\r\n*6\r\n$3\r\nSET\r\n$1\r\na\r\n$1\r\n\
        3\r\n$2\r\nXX\r\n$3\r\nGET\r\n$7\r\nKEEPTTL\r\n*3\r\n$6\r\nGETSET\r\n$1\r\na\r\n\
        $1\r\n4\r\n*3\r\n$4\r\nMGET\r\n$1\r\na\r\n$1\r\nb\r\n*4\r\n$6\r\nEXISTS\r\n\
        $1\r\na\r\n$1\r\nb\r\n$1\r\nn\r\n*1\r\n$5\r\nMULTI\r\n*3\r\n$3\r\nSET\r\n$1\r\n\
        c\r\n$1\r\n1\r\n*3\r\n$6\r\nINCRBY\r\n$1\r\nc\r\n$1\r\n1\r\n*2\r\n$3\r\nGET\r\n\
        $1\r\nc\r\n*2\r\n$6\r\nGETDEL\r\n$1\r\nc\r\n*2\r\n$3\r\nGET\r\n$1\r\nc\r\n*1\r\n\
        $4\r\nEXEC\r\n*3\r\n$6\r\nUNLINK\r\n$1\r\na\r\n$1\r\nn\r\n",
    replies: ":0\r\n+OK\r\n$1\r\n1\r\n_\r\n:1\r\n:-2\r\n:0\r\n_\r\n$1\r\n1\r\n$1\r\n3\r\n\
        *2\r\n$1\r\n4\r\n_\r\n:2\r\n+OK\r\n+QUEUED\r\n+QUEUED\r\n+QUEUED\r\n+QUEUED\r\n\
        +QUEUED\r\n*5\r\n+OK\r\n:2\r\n$1\r\n2\r\n$1\r\n2\r\n_\r\n:2\r\n",
};

/// node-redis 6.4.0.
pub const NODE_REDIS: Recording = Recording {
    handshake: "*2\r\n$5\r\nHELLO\r\n$1\r\n3\r\n*4\r\n$6\r\nCLIENT\r\n$7\r\nSETINFO\r\n$7\r\n\
        LIB-VER\r\n$5\r\n6.4.0\r\n*4\r\n$6\r\nCLIENT\r\n$7\r\nSETINFO\r\n$8\r\n\
        LIB-NAME\r\n$10\r\nnode-redis\r\n*5\r\n$6\r\nCLIENT\r\n$19\r\n\
        MAINT_NOTIFICATIONS\r\n$2\r\nON\r\n$20\r\nmoving-endpoint-type\r\n$11\r\n\
        external-ip\r\n",
    errors: &["", "", "ERR"],
    requests: "*5\r\n$3\r\nDEL\r\n$1\r\na\r\n$1\r\nb\r\n$1\r\nn\r\n$1\r\nc\r\n*3\r\n$3\r\n\
        SET\r\n$1\r\na\r\n$1\r\n1\r\n*2\r\n$3\r\nGET\r\n$1\r\nb\r\n*2\r\n$4\r\nINCR\r\n\
        $1\r\nn\r\n*3\r\n$6\r\nDECRBY\r\n$1\r\nn\r\n$1\r\n3\r\n*3\r\n$5\r\nSETNX\r\n\
        $1\r\na\r\n$1\r\n2\r\n*6\r\n$3\r\nSET\r\n$1\r\na\r\n$1\r\n3\r\n$7\r\nKEEPTTL\r\n\
        $2\r\nXX\r\n$3\r\nGET\r\n*3\r\n$4\r\nMGET\r\n$1\r\na\r\n$1\r\nb\r\n*3\r\n$6\r\n\
        APPEND\r\n$1\r\na\r\n$1\r\nx\r\n*2\r\n$6\r\nSTRLEN\r\n$1\r\na\r\n*1\r\n$5\r\n\
        MULTI\r\n*3\r\n$3\r\nSET\r\n$1\r\nc\r\n$1\r\n1\r\n*2\r\n$4\r\nINCR\r\n$1\r\n\
        c\r\n*2\r\n$3\r\nGET\r\n$1\r\nc\r\n*2\r\n$6\r\nGETDEL\r\n$1\r\nc\r\n*2\r\n$3\r\n\
        GET\r\n$1\r\nc\r\n*1\r\n$4\r\nEXEC\r\n*3\r\n$6\r\nUNLINK\r\n$1\r\na\r\n$1\r\n\
        n\r\n*1\r\n$4\r\nQUIT\r\n",
    replies: ":0\r\n+OK\r\n_\r\n:1\r\n:-2\r\n:0\r\n$1\r\n1\r\n*2\r\n$1\r\n3\r\n_\r\n:2\r\n\
        :2\r\n+OK\r\n+QUEUED\r\n+QUEUED\r\n+QUEUED\r\n+QUEUED\r\n+QUEUED\r\n*5\r\n\
        +OK\r\n:2\r\n$1\r\n2\r\n$1\r\n2\r\n_\r\n:2\r\n+OK\r\n",
};

/// ioredis 6.2.0.
pub const IOREDIS: Recording = Recording {
    handshake: "*2\r\n$5\r\nhello\r\n$1\r\n3\r\n*4\r\n$6\r\nclient\r\n$7\r\nSETINFO\r\n$7\r\n\
        LIB-VER\r\n$5\r\n6.2.0\r\n*4\r\n$6\r\nclient\r\n$7\r\nSETINFO\r\n$8\r\n\
        LIB-NAME\r\n$7\r\nioredis\r\n*5\r\n$6\r\nclient\r\n$19\r\n\
        MAINT_NOTIFICATIONS\r\n$2\r\nON\r\n$20\r\nmoving-endpoint-type\r\n$11\r\n\
        internal-ip\r\n*1\r\n$4\r\ninfo\r\n",
    errors: &["", "", "ERR", ""],
    requests: "*5\r\n$3\r\ndel\r\n$1\r\na\r\n$1\r\nb\r\n$1\r\nn\r\n$1\r\nc\r\n*3\r\n$3\r\n\
        set\r\n$1\r\na\r\n$1\r\n1\r\n*2\r\n$3\r\nget\r\n$1\r\nb\r\n*2\r\n$4\r\nincr\r\n\
        $1\r\nn\r\n*3\r\n$6\r\ndecrby\r\n$1\r\nn\r\n$1\r\n3\r\n*3\r\n$5\r\nsetnx\r\n\
        $1\r\na\r\n$1\r\n2\r\n*5\r\n$3\r\nset\r\n$1\r\na\r\n$1\r\n3\r\n$2\r\nXX\r\n\
        $3\r\nGET\r\n*3\r\n$4\r\nmget\r\n$1\r\na\r\n$1\r\nb\r\n*3\r\n$6\r\nappend\r\n\
        $1\r\na\r\n$1\r\nx\r\n*2\r\n$6\r\nstrlen\r\n$1\r\na\r\n*1\r\n$5\r\nmulti\r\n\
        *3\r\n$3\r\nset\r\n$1\r\nc\r\n$1\r\n1\r\n*2\r\n$4\r\nincr\r\n$1\r\nc\r\n*2\r\n\
        $3\r\nget\r\n$1\r\nc\r\n*2\r\n$6\r\ngetdel\r\n$1\r\nc\r\n*2\r\n$3\r\nget\r\n\
        $1\r\nc\r\n*1\r\n$4\r\nexec\r\n*3\r\n$6\r\nunlink\r\n$1\r\na\r\n$1\r\nn\r\n\
        *1\r\n$4\r\nquit\r\n",
    replies: ":0\r\n+OK\r\n_\r\n:1\r\n:-2\r\n:0\r\n$1\r\n1\r\n*2\r\n$1\r\n3\r\n_\r\n:2\r\n\
        :2\r\n+OK\r\n+QUEUED\r\n+QUEUED\r\n+QUEUED\r\n+QUEUED\r\n+QUEUED\r\n*5\r\n\
        +OK\r\n:2\r\n$1\r\n2\r\n$1\r\n2\r\n_\r\n:2\r\n+OK\r\n",
};

impl Recording {
    /// Sends the session. After the handshake, the server must answer exactly what Redis did.
    pub fn replay(&self, mut client: Client) {
        client.send_raw(self.handshake.as_bytes()).expect("the connection is open");
        let greeting = client.receive().expect("the connection is open");
        let Reply::Map(fields) = &greeting else { panic!("{greeting:?}") };
        assert!(fields.contains(&(Reply::bulk("proto"), Reply::Integer(3))), "{fields:?}");
        for word in self.errors {
            assert_eq!(client.receive().expect("the connection is open").error_word(), *word);
        }
        client.send_raw(self.requests.as_bytes()).expect("the connection is open");
        assert_eq!(
            client.receive_raw(self.replies.len()).expect("the connection is open"),
            self.replies
        );
    }
}
