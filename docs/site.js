// The search reads a leading dash as "without this word", so it would find no flag. The theme has no hook for
// queries, so they are rewritten on their way to its worker: `--dry-run` becomes `+dry +run* flags^9 index^9`,
// whose last terms rank the reference first.
{
  const QUERY = 2;
  const FLAG = /(^|\s)-+(\w[\w-]*)(=\S*)?/g;
  const requireWords = (_, space, name) => `${space}+${name.match(/\w+/g).join(" +")}* flags^9 index^9`;
  const post = Worker.prototype.postMessage;
  Worker.prototype.postMessage = function (message, ...rest) {
    if (message?.type === QUERY) {
      message = { ...message, data: message.data.replace(FLAG, requireWords) };
    }
    post.call(this, message, ...rest);
  };
}

// Show an example's commands in bold, because the highlighter mistakes some output for commands. The theme's
// copy button prefers `data-copy`, which gets the commands without their prompts and output.
for (const code of document.querySelectorAll("pre > code")) {
  if (code.textContent.startsWith("$ ")) {
    const parts = code.textContent.split(/^(\$ (?:.*\\\n)*.*)/m);
    const isCommand = (part) => part.startsWith("$ ");
    const bold = (textContent) => Object.assign(document.createElement("b"), { textContent });
    code.dataset.copy = parts.filter(isCommand).map((part) => part.slice(2)).join("\n");
    code.replaceChildren(...parts.map((part) => (isCommand(part) ? bold(part) : part)));
  }
}
