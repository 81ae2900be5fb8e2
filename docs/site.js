// The search reads a leading dash as "without this word", so it would find no flag. The theme has no hook for
// queries, so they are rewritten on their way to its worker: `--dry-run` becomes `+dry +run* flags^9`,
// whose last term ranks the reference first.
{
  const QUERY = 2;
  const FLAG = /(^|\s)-+(\w[\w-]*)(=\S*)?/g;
  const requireWords = (_, space, name) => `${space}+${name.match(/\w+/g).join(" +")}* flags^9`;
  const post = Worker.prototype.postMessage;
  Worker.prototype.postMessage = function (message, ...rest) {
    if (message?.type === QUERY) {
      message = { ...message, data: message.data.replace(FLAG, requireWords) };
    }
    post.call(this, message, ...rest);
  };
}

// The theme's copy button prefers a block's `data-copy`. In a console block, that is the commands without
// their prompts and output.
for (const code of document.querySelectorAll("pre > code")) {
  const commands = [...code.textContent.matchAll(/^\$ ((?:.*\\\n)*.*)/gm)];
  if (commands[0]?.index === 0) {
    code.dataset.copy = commands.map((match) => match[1]).join("\n");
  }
}
