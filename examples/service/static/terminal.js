const CELL_PIXELS = 8.2; // the width of a character in page.css
const KEYS = {
  Enter: "\r", Backspace: "\x7f", Tab: "\t", Escape: "\x1b", Delete: "\x1b[3~", Home: "\x1b[1~", End: "\x1b[4~",
  ArrowUp: "\x1b[A", ArrowDown: "\x1b[B", ArrowRight: "\x1b[C", ArrowLeft: "\x1b[D",
};

function keysOf({ key, ctrlKey, altKey, metaKey }) {
  if (ctrlKey && !altKey) return /^[a-uw-z]$/.test(key) && String.fromCharCode(key.charCodeAt(0) - 96); // Ctrl-V pastes
  return !metaKey && (KEYS[key] ?? ([...key].length === 1 && key));
}

// The sandbox chooses the lines, so they only ever become text nodes.
function draw(element, { lines, x, y }) {
  const line = [...lines[y]];
  const cursor = document.createElement("mark");
  cursor.textContent = line[x] ?? " ";
  const before = [...lines.slice(0, y), line.slice(0, x).join("")];
  const after = [line.slice(x + 1).join(""), ...lines.slice(y + 1)];
  element.replaceChildren(before.join("\n"), cursor, after.join("\n"));
}

// Shows a new shell in the element, and returns a function that ends it.
export function openTerminal(element, path, showError) {
  const socket = new WebSocket(path);
  const send = (message) => socket.readyState === WebSocket.OPEN && socket.send(JSON.stringify(message));
  const resizing = new ResizeObserver(() => send({ columns: Math.floor(element.clientWidth / CELL_PIXELS) - 2 }));
  element.textContent = "Connecting…";
  element.classList.remove("closed");
  element.focus();
  socket.onopen = () => resizing.observe(element);
  socket.onmessage = ({ data }) => {
    const message = JSON.parse(data);
    message.lines ? draw(element, message) : showError(message);
  };
  socket.onclose = () => element.classList.add("closed");
  element.onpaste = ({ clipboardData }) => send({ keys: clipboardData.getData("text") });
  element.onkeydown = (event) => {
    const keys = keysOf(event);
    if (!keys) return;
    event.preventDefault();
    send({ keys });
  };
  return () => {
    socket.onmessage = socket.onclose = null;
    resizing.disconnect();
    socket.close();
  };
}
