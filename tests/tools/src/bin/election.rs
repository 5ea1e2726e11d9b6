//! The Rust election example of docs/clients.md. Run it as `election ADDRESS`, or as `election observe`.

use std::error::Error;
use std::time::Duration;

use dlm_locks::{Client, ConnectOptions, Election, Servers};
use tokio::time::sleep;

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Box<dyn Error>> {
    let address = std::env::args()
        .nth(1)
        .ok_or("give an address, or observe")?;
    let options = ConnectOptions {
        servers: std::env::var("GLOCKWORK_ENDPOINTS")?.parse()?,
        name: address.clone(),
    };
    loop {
        let ended = match address.as_str() {
            "observe" => observe(&options.servers).await,
            _ => lead(options.clone(), &address).await,
        };
        if let Err(error) = ended {
            eprintln!("starting again: {error}");
        }
        sleep(Duration::from_secs(1)).await;
    }
}

async fn lead(options: ConnectOptions, address: &str) -> Result<(), Box<dyn Error>> {
    let client = Client::connect(options).await?;
    let leadership = Election::new("db")?.campaign(&client, address).await?;
    while !leadership.is_lost() {
        println!("{address} leads with token {}", leadership.token().0);
        sleep(Duration::from_millis(50)).await;
    }
    Err("the leadership is lost".into())
}

async fn observe(servers: &Servers) -> Result<(), Box<dyn Error>> {
    let mut observer = Election::new("db")?.observe(servers);
    loop {
        match observer.next().await? {
            None => println!("nobody leads"),
            Some(leader) => {
                let address = String::from_utf8_lossy(&leader.value);
                println!("{address} leads with token {}", leader.token.0);
            }
        }
    }
}
